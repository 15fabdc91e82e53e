-- The whole newest error of the message $1, if it has one.
--
-- Example: EXECUTE q(2);

SELECT m.last_error FROM inbox_messages m WHERE m.id = $1 AND m.last_error IS NOT NULL;
