-- Who is connected, what the role may do, and the server's time.

SELECT format('%s @ %s', current_user, current_database()) AS name,
    has_function_privilege(to_regprocedure('inbox_skip(bigint)'), 'EXECUTE') IS TRUE
        AND current_setting('transaction_read_only') = 'off' AS may_act,
    has_column_privilege(to_regclass('sequenced_message'), 'payload', 'SELECT') IS TRUE AS may_read_payloads,
    to_regprocedure('inbox_stat_counters(boolean)') IS NOT NULL AS has_statistics,
    -- An inbox that lacks the objects of this version.
    to_regclass('sequenced_message') IS NOT NULL AND to_regclass('inbox_paused_consumer') IS NULL AS is_outdated,
    now() AS now,
    extract(epoch FROM now())::text AS time,
    to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"') AS date;
