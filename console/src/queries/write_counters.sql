-- How many claims were inserted, and how many stored messages were taken. PostgreSQL counts both in either edition,
-- including those that were rolled back. A failure gives its claim back, so a retry or a skip inserts it again, and no
-- counter tells that from a new message.

SELECT CASE s.relname WHEN 'sequenced_message' THEN 'taken' ELSE 'claims' END AS name,
    sum(CASE s.relname WHEN 'sequenced_message' THEN s.n_tup_del ELSE s.n_tup_ins END)::double precision AS value
FROM pg_stat_all_tables s
WHERE s.relid = ANY (
    '{inbox_claim_0, inbox_claim_1, inbox_claim_2, sequential_inbox_idempotence, sequenced_message}'::regclass[])
GROUP BY 1;
