-- The failures of the message $1, the newest first. `errors` has their times. The newest error is only complete in
-- `last_error`, which can also have the reason of a rejection. It is cut after $2 characters.
--
-- Follows: shared/unprocessed.sql shared/messages.sql
-- Example: EXECUTE q(2, 50000);

SELECT (e.failure ->> 'at')::timestamptz AS time,
    CASE WHEN p.shows_values THEN left(w.error, $2) ELSE _inbox_error_headline(w.error) END AS error,
    (p.shows_values AND length(w.error) > $2) IS TRUE AS is_cut
FROM sequenced_message r
CROSS JOIN error_pattern p
CROSS JOIN jsonb_array_elements(
    -- If a skip has left only headlines, that of the entry can lack what came after its 2,000 characters.
    CASE WHEN r.errors -> 0 ->> 'error' = left(r.last_error, 2000)
        OR r.state = 'SKIPPED' AND r.last_error ^@ (r.errors -> 0 ->> 'error') THEN r.errors
        ELSE '[{}]' || r.errors END)
    WITH ORDINALITY AS e (failure, place)
CROSS JOIN LATERAL (SELECT CASE e.place WHEN 1 THEN r.last_error ELSE e.failure ->> 'error' END AS error) AS w
WHERE r.id = $1 AND r.last_error IS NOT NULL
ORDER BY e.place;
