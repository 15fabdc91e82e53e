-- The commit guard: after inbox_take() has returned true, the transaction cannot commit without inbox_done().
--
-- PostgreSQL runs the query of a WITH HOLD cursor at COMMIT, and ours raises an error. inbox_done() closes the cursor,
-- and so does a rollback. It therefore never outlives its transaction, and it writes nothing.

CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_not_done() RETURNS integer
LANGUAGE plpgsql AS $$
BEGIN
    RAISE invalid_transaction_termination USING
        MESSAGE = 'cannot commit after inbox_take() without inbox_done()',
        DETAIL = 'The message would count as processed before its handler has finished.',
        HINT = 'Run inbox_take(), the handler and inbox_done() in one transaction on one connection. '
            'Turn autocommit off, and do not commit in the handler.';
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_is_guarded() RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_cursors c WHERE c.name = 'inbox_commit_guard');
END $$;

-- Returns its argument.
CREATE OR REPLACE FUNCTION @extschema@._inbox_guard_commit(is_taken boolean) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF is_taken AND (
        current_setting('inbox.take_was_called', true) IS DISTINCT FROM 'on' OR NOT @extschema@._inbox_is_guarded())
    THEN
        EXECUTE 'DECLARE inbox_commit_guard NO SCROLL CURSOR WITH HOLD FOR SELECT @extschema@._inbox_raise_not_done()';
    END IF;
    PERFORM set_config('inbox.take_was_called', 'on', true);
    RETURN is_taken;
END $$;

-- Like any statement, it fails in an aborted transaction, whose COMMIT would roll back without an error.
CREATE OR REPLACE FUNCTION @extschema@.inbox_done() RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    guard refcursor := 'inbox_commit_guard';
BEGIN
    CLOSE guard;
EXCEPTION
    WHEN invalid_cursor_name THEN     -- nothing was taken
        IF current_setting('inbox.take_was_called', true) IS DISTINCT FROM 'on' THEN
            RAISE invalid_transaction_termination USING
                MESSAGE = 'inbox_done() was called without inbox_take() in this transaction',
                DETAIL = 'The transaction of inbox_take() has ended, or it runs on another connection.',
                HINT = 'Run inbox_take(), the handler and inbox_done() in one transaction on one connection. '
                    'Do not commit or roll back in the handler.';
        END IF;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_done IS
    'says that the handler has succeeded, so that the transaction of inbox_take() can commit';
