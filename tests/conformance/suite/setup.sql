-- A consumer for each ordering mode, and the handler that all drivers call.

SELECT inbox.inbox_declare_sequence('arrival', ordering => 'arrival');
SELECT inbox.inbox_declare_sequence('position', ordering => 'position');
SELECT inbox.inbox_declare_sequence('conditions', '30 days', '[
    {"type": "step.1"},
    {"type": "step.2", "releaseCondition": {"predecessor": "step.1"}},
    {"type": "step.3", "releaseCondition": {"predecessor": "step.2"}}]');
SELECT inbox.inbox_declare_sequence('other.arrival', ordering => 'arrival');
SELECT inbox.inbox_grant('service', 'consumer');
GRANT INSERT ON ledger TO service;

CREATE TABLE effect (
    consumer text, id text, context text, payload bytea, type text, "position" bigint, headers jsonb, key bytea,
    began_at timestamptz DEFAULT clock_timestamp(),
    dangling bigint REFERENCES effect DEFERRABLE INITIALLY DEFERRED,
    entry    bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY
);

-- The handler of this message meets the fault in its first calls. A sequence counts them, because it survives a rollback.
CREATE TABLE fault (consumer text, id text, name text, times integer);
CREATE SEQUENCE calls MINVALUE 0;

CREATE FUNCTION disconnect() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_terminate_backend(pg_backend_pid());
    PERFORM pg_sleep(600);      -- until the signal arrives
END $$;

-- Records the effect of a message. Returns the name of its fault, since only the driver can act out some of them:
--
--     raise              throw an error whose text has a euro sign, the payload and a NUL character
--     swallow            catch an SQL error, and return
--     commit, rollback   end the transaction
--     abort              roll back without an error, in the way that is usual in this stack
--     permanent          throw the example's permanent error, with the text 'the handler refused'
--     postpone           postpone the message for an hour
--     crash              kill the process
--     idle               lose the connection between two statements; like raise where no event reports that
CREATE FUNCTION effect(text, text, text, bytea, text, bigint, text DEFAULT NULL, bytea DEFAULT NULL)
RETURNS text LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
    planned text := (SELECT CASE WHEN nextval('calls') <= f.times THEN f.name END FROM fault f WHERE f.consumer = $1 AND f.id = $2);
BEGIN
    INSERT INTO effect
    VALUES ($1, $2, $3, $4, $5, $6, replace($7, '\u0000', '\ufffd')::jsonb, $8, DEFAULT, CASE planned WHEN 'deferred' THEN -1 END);
    CASE planned
        WHEN 'sql_error' THEN RAISE check_violation;
        WHEN 'serialization' THEN RAISE serialization_failure;
        WHEN 'disconnect' THEN PERFORM disconnect();
        WHEN 'hang' THEN PERFORM pg_advisory_xact_lock_shared(1);
        -- COMMIT succeeds, and then waits for a standby that does not exist.
        WHEN 'hanging_commit' THEN SET LOCAL synchronous_commit = on;
        ELSE NULL;
    END CASE;
    RETURN coalesce(planned, 'none');
END $$;
