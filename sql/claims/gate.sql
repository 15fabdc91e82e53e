-- Housekeeping's side of the gate, which is the table lock of inbox_claim_ring (see ring.sql). Every transaction with a
-- claim in the ring holds that lock in a shared mode. To rotate the claim tables, housekeeping "closes the gate": it
-- takes the lock in EXCLUSIVE mode. New claims queue behind an attempt to close it, so the attempt must give up soon.
-- But it can only succeed if it outlasts the handlers that are running.
-- Access: operator.

-- The locks on this database's tables that are held or awaited.
CREATE OR REPLACE FUNCTION @extschema@._inbox_table_locks()
RETURNS TABLE (target oid, pid integer, holder text, mode text)
LANGUAGE sql AS $$
    SELECT l.relation, l.pid, l.virtualtransaction, l.mode FROM pg_locks l
    WHERE l.locktype = 'relation' AND l.mode <> 'SIReadLock'
      AND l.database = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database()) $$;

-- The transactions that have claims, or are waiting to make one.
CREATE OR REPLACE FUNCTION @extschema@._inbox_gate_holders() RETURNS TABLE (pid integer, holder text)
LANGUAGE sql AS $$
    SELECT l.pid, l.holder FROM @extschema@._inbox_table_locks() l
    WHERE l.target = '@extschema@.inbox_claim_ring'::regclass AND l.mode ^@ 'Row' $$;

-- Whether a session other than a consumer has a lock on a table, such as a dump, a report or VACUUM. Closing the gate
-- only waits for consumers, so such a lock would still be in the way of TRUNCATE afterwards.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_readers(claims regclass) RETURNS boolean
LANGUAGE sql AS $$
    SELECT EXISTS (
        SELECT FROM @extschema@._inbox_table_locks() l WHERE l.pid IS DISTINCT FROM pg_backend_pid()
        GROUP BY l.holder
        HAVING bool_or(l.target = claims)
            AND NOT bool_or(l.target = '@extschema@.inbox_claim_ring'::regclass AND l.mode ~ '^(Row|Exclusive)')) $$;

-- Whether rotation_lock_timeout has its default. Only then is it raised after failed attempts.
CREATE OR REPLACE FUNCTION @extschema@._inbox_gate_adapts() RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN @extschema@._inbox_read_parameter('rotation_lock_timeout') IS NULL
        AND @extschema@._inbox_read_setting('rotation_lock_timeout')::interval = (
            SELECT d.value FROM @extschema@._inbox_default_settings() d
            WHERE d.name = 'rotation_lock_timeout')::interval;
END $$;

-- The statement_timeout in milliseconds, or NULL if there is none.
CREATE OR REPLACE FUNCTION @extschema@._inbox_statement_timeout() RETURNS bigint
LANGUAGE sql STABLE RETURN nullif(extract(epoch FROM current_setting('statement_timeout')::interval) * 1000, 0);

-- Returns the lock timeout of the next attempt in milliseconds: the default doubles with each failure, up to 5 seconds.
CREATE OR REPLACE FUNCTION @extschema@._inbox_gate_timeout(failures integer) RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    timeout integer := extract(epoch FROM @extschema@._inbox_read_setting('rotation_lock_timeout')::interval) * 1000;
BEGIN
    IF @extschema@._inbox_gate_adapts() THEN
        timeout := least(timeout * 2 ^ least(failures, 10), 5000);
    END IF;
    RETURN least(timeout, @extschema@._inbox_statement_timeout() / 2 + 1);
END $$;
