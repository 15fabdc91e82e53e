-- TRUNCATE and a rewriting ALTER TABLE are not MVCC-safe: to an older snapshot, the table looks empty. Housekeeping
-- therefore waits for old snapshots, and a reader that has one anyway gets an error.

-- Raises 40001 if one of the tables got a new file after the caller's snapshot. The caller has locked them.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_snapshot(VARIADIC tables regclass[]) RETURNS void
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims regclass;
BEGIN
    SELECT c.oid INTO claims FROM pg_class c
    WHERE c.oid = ANY (tables::oid[]) AND c.relfilenode <> pg_relation_filenode(c.oid);
    IF FOUND THEN
        RAISE serialization_failure USING
            MESSAGE = format(
                'claim table %s was truncated or rewritten after the snapshot of this transaction', claims),
            HINT = 'Run the transaction again.';
    END IF;
END $$;

-- Whether every snapshot that could belong to a dump sees what the committed transaction `writer` has written. Looking
-- at locks would not do: pg_dump locks the table of an extension only when it copies it, and until then only its
-- snapshot shows that it is running. This reads only columns of the statistics views that every role can see.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_visible_to_all(writer xid, written_at timestamptz) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_stat_clear_snapshot();
    RETURN NOT EXISTS (
        SELECT FROM pg_stat_activity a
        WHERE a.datname = current_database() AND a.pid <> pg_backend_pid() AND age(a.backend_xmin) >= age(writer)
          -- Ignore autovacuum and VACUUM.
          AND a.usesysid IS NOT NULL AND a.pid NOT IN (SELECT v.pid FROM pg_stat_progress_vacuum v)
          -- Ignore consumers: before it empties a table, housekeeping waits for their lock on inbox_claim_ring.
          AND NOT EXISTS (SELECT FROM @extschema@._inbox_gate_holders() h WHERE h.pid = a.pid))
    AND NOT EXISTS (
        -- A standby without hot_standby_feedback does not report its snapshots. A dump there gets a minute to lock the
        -- tables.
        SELECT FROM pg_stat_replication r
        JOIN pg_stat_activity a ON a.pid = r.pid AND a.datid IS NULL
        LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid
        WHERE coalesce(age(coalesce(s.xmin, r.backend_xmin)) >= age(writer),
            written_at > clock_timestamp() - interval '1 minute'));
END $$;
