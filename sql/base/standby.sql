-- Makes sure that a consumer only acknowledges a duplicate to its broker once the synchronous standby has the original.
-- extension/src/base/standby.rs does the same for the compiled functions.

-- Makes COMMIT wait for the synchronous standby, if the server has one. Every call that can answer "the inbox already
-- has it" needs this, because PostgreSQL only waits if a transaction has an id and has written WAL:
--
--     1. A stores a message. Its COMMIT waits for the standby and is cancelled, which leaves it committed here.
--     2. B finds a duplicate, writes nothing, commits at once, and acknowledges the message.
--     3. The standby is promoted without it. Had B waited, the standby would have all earlier WAL, too.
--
-- To get both, this emits a logical decoding message, which needs no table, no grant and no lock. The message is rolled
-- back, so that no consumer of a replication slot sees it: the transaction keeps its id, and has still written WAL. The
-- local setting inbox.standby remembers that this is done, so that further duplicates in the same transaction need no
-- subtransaction. Returns whether COMMIT will wait.
CREATE OR REPLACE FUNCTION @extschema@._inbox_await_standby() RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('synchronous_standby_names') = '' OR pg_is_in_recovery() THEN
        RETURN false;
    ELSIF current_setting('inbox.standby', true) IS DISTINCT FROM pg_current_xact_id()::text THEN
        BEGIN
            PERFORM pg_logical_emit_message(true, 'sequential_inbox', ''::text);
            RAISE SQLSTATE 'IB001';
        EXCEPTION
            WHEN SQLSTATE 'IB001' THEN NULL;
        END;
        PERFORM set_config('inbox.standby', pg_current_xact_id()::text, true);
    END IF;
    RETURN true;
END $$;
