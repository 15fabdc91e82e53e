-- The newest error of the message $1, if it has one: all of it, or its headline.
--
-- Follows: shared/unprocessed.sql shared/messages.sql
-- Example: EXECUTE q(2);

SELECT CASE WHEN p.shows_values THEN m.last_error ELSE _inbox_error_headline(m.last_error) END
FROM stored_message m, error_pattern p WHERE m.id = $1 AND m.last_error IS NOT NULL;
