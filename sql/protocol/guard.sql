-- The commit guard: after inbox_take() has returned true, the transaction cannot commit without inbox_done().
--
-- PostgreSQL runs the query of a WITH HOLD cursor at COMMIT, and ours raises an error. inbox_done() closes the cursor,
-- and so does a rollback. The guard therefore never outlives its transaction, and writes nothing.
--
-- Each edition has its own _inbox_guard_commit() and inbox_done(). They keep three facts, since each can be lost alone:
--
--     the cursor                survives RESET ALL, but ROLLBACK TO does not reopen it after inbox_done()
--     the setting inbox.guard   is "open" until inbox_done(), and follows ROLLBACK TO
--     that a take was called    survives both, and ends with the transaction

-- Without the library, a take reads this sequence only for its lock. PostgreSQL holds the lock of a sequence function
-- until the transaction ends, whereas ROLLBACK TO releases other locks. Citus would distribute the sequence.
DO $$
BEGIN
    -- Until 0.9.0, the sequence was unlogged, and a promotion could leave it unreadable, even for ALTER and pg_dump.
    IF (SELECT c.relpersistence = 'u' FROM pg_class c WHERE c.oid = to_regclass('@extschema@._inbox_last_take_seq'))
    THEN
        DROP SEQUENCE @extschema@._inbox_last_take_seq;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        CREATE SEQUENCE IF NOT EXISTS @extschema@._inbox_last_take_seq;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_not_done() RETURNS integer
LANGUAGE plpgsql AS $$
BEGIN
    RAISE invalid_transaction_termination USING
        MESSAGE = 'cannot commit after inbox_take() without inbox_done()',
        DETAIL = 'The message would count as processed before its handler has finished.',
        HINT = 'Run inbox_take(), the handler and inbox_done() in one transaction on one connection. '
            'Turn autocommit off, and do not commit in the handler.';
END $$;

-- Whether this transaction has taken a message, and has not called inbox_done() since.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_guarded() RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN current_setting('inbox.guard', true) IS NOT DISTINCT FROM 'open'
        OR EXISTS (SELECT FROM pg_cursors c WHERE c.name = 'inbox_commit_guard');
END $$;
