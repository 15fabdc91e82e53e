-- The consumer $1, if it is paused. With an empty name, all that are.
--
-- Example: EXECUTE q('newsletter');

SELECT p.consumer, p.paused_at FROM inbox_paused_consumer p WHERE $1 IN ('', p.consumer) ORDER BY 2, 1;
