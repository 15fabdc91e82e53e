-- How many messages each sequence and plain consumer has processed since the server started. A plain message from put
-- counts once, when it is claimed. Only the extension has these counters.

SELECT coalesce(t.sequence_name, c.name) AS name,
    sum(c.claimed + c.received_process
        + CASE c.kind WHEN 'consumer' THEN c.retried ELSE c.released END)::double precision AS value
FROM inbox_stat_counters(true) AS c
LEFT JOIN sequence_message_type t ON c.kind = 'sequence' AND t.message_type = c.name
WHERE c.name IS NOT NULL
GROUP BY 1;
