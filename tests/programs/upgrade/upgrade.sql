-- Upgrades the inbox once a client has polled a message, tells it to go on, and commits when its take is waiting.
CREATE PROCEDURE pg_temp.wait_for(query text) LANGUAGE plpgsql AS $$
DECLARE
    has_row boolean := false;
BEGIN
    WHILE NOT has_row LOOP
        PERFORM pg_sleep(0.01);
        EXECUTE format('SELECT EXISTS (%s)', query) INTO has_row;
    END LOOP;
END $$;

SET statement_timeout = '2 min';
SET inbox_install.schema = 'inbox';
CALL pg_temp.wait_for('SELECT FROM inbox.inbox_messages WHERE leased_until IS NOT NULL');
BEGIN;
\ir ../../../client/inbox.sql
\echo go
CALL pg_temp.wait_for('SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))');
COMMIT;
