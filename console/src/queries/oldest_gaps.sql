-- The oldest gaps of the sequence $1, as targets of an action. A form has no room for more.
--
-- Follows: shared/messages.sql shared/ordering.sql
-- Example: EXECUTE q('account');

SELECT c.target FROM waiting_context c WHERE c.name = $1 AND c.cause = 'gap' ORDER BY c.since, c.id LIMIT 1000;
