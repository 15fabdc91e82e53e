-- A page of the messages of a filter. Dead letters come first, the newest of them at the top. Of all others, the oldest
-- are at the top.
--
-- $9   the `place` after which the page starts, or '' for the first page
-- $10  how many messages to return
-- $11  the id above which to look, or 0
--
-- Follows: shared/messages.sql shared/filter.sql
-- Example: EXECUTE q('dead', '', 'billing', '', '', 0, '', false, '', 51, 0);

SELECT m.id, concat_ws('/', o.rank, m.id) AS place
FROM matching_message m, LATERAL (
    SELECT CASE m.status WHEN 'dead' THEN -1 ELSE 1 END * extract(epoch FROM m.state_changed_at) AS rank) AS o
WHERE ($11::bigint = 0 OR m.id > $11)
  AND ((o.rank, m.id) > (nullif(split_part($9, '/', 1), '')::numeric, nullif(split_part($9, '/', 2), '')::bigint))
      IS NOT FALSE
ORDER BY o.rank, m.id LIMIT $10;
