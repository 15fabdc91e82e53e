-- The start of the payload and of the headers of the messages with the ids $1.
--
-- Example: EXECUTE q('{2, 4}');

SELECT r.id, substring(r.payload FOR 2000) AS payload, coalesce(left(r.headers::text, 2000), '') AS headers
FROM sequenced_message r WHERE r.id = ANY ($1) AND r.payload IS NOT NULL;
