-- Isolation levels and lock timeouts.

-- Whether the transaction keeps its first snapshot, as REPEATABLE READ and SERIALIZABLE do. A query can then miss what
-- another transaction has committed while this one waited for a lock.
CREATE OR REPLACE FUNCTION @extschema@._inbox_keeps_snapshot() RETURNS boolean
LANGUAGE sql STABLE RETURN current_setting('transaction_isolation') <> 'read committed';

-- Sets lock_timeout for the rest of the transaction and returns the previous value. This must be SET LOCAL: Citus does
-- not send set_config() or the SET clause of a function to its workers (see citus.propagate_set_commands).
CREATE OR REPLACE FUNCTION @extschema@._inbox_set_lock_timeout(new_value text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    old_value text := current_setting('lock_timeout');
BEGIN
    EXECUTE format('SET LOCAL lock_timeout = %L', new_value);
    RETURN old_value;
END $$;
