-- The handler that all drivers call.

CREATE TABLE effect (
    consumer text, id text, context text, payload bytea, type text, "position" bigint, headers jsonb, key bytea,
    attempts integer,
    began_at timestamptz DEFAULT clock_timestamp(),
    dangling bigint REFERENCES effect DEFERRABLE INITIALLY DEFERRED,
    fault    text,
    transaction xid8 DEFAULT pg_current_xact_id(),
    idle_limit text DEFAULT current_setting('idle_in_transaction_session_timeout'),
    limits   text DEFAULT current_setting('statement_timeout') || ' ' || current_setting('lock_timeout'),
    entry    bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY
);

-- The handler of this message meets the fault in its first calls. A sequence counts them, because it survives a rollback.
CREATE TABLE fault (consumer text, id text, name text, times integer);
CREATE SEQUENCE calls MINVALUE 0;

-- If it has a row, each transaction with an effect takes this long. It sleeps at COMMIT, because a slow handler would
-- fail its batch.
CREATE TABLE slowness (seconds float8);

CREATE FUNCTION slow_down() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    IF current_setting('suite.has_slept', true) IS DISTINCT FROM 'yes' THEN
        PERFORM pg_sleep(seconds), set_config('suite.has_slept', 'yes', true) FROM slowness;
    END IF;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER slow_down AFTER INSERT ON effect INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow_down();

CREATE FUNCTION disconnect() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_terminate_backend(pg_backend_pid());
    PERFORM pg_sleep(600);      -- until the signal arrives
END $$;

CREATE FUNCTION deadlock() RETURNS void LANGUAGE plpgsql AS 'BEGIN RAISE deadlock_detected; END';

-- The faults that begin with `contended` count here. Two of them catch every error, as a signal's receiver or a trigger may.
CREATE TABLE total AS SELECT 0 AS n;

CREATE FUNCTION count_if_possible() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    UPDATE total SET n = n + 1;
EXCEPTION WHEN OTHERS THEN
    NULL;
END $$;

CREATE FUNCTION at_commit() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    CASE NEW.fault
        WHEN 'serialization_at_commit' THEN RAISE serialization_failure;
        WHEN 'over_limit_at_commit' THEN RAISE configuration_limit_exceeded;
        WHEN 'disk_full_at_commit' THEN RAISE disk_full;
        WHEN 'contended_at_commit' THEN PERFORM count_if_possible();
        WHEN 'disconnect_at_commit' THEN PERFORM disconnect();
        WHEN 'slow_at_commit' THEN PERFORM pg_sleep(0.3);
    END CASE;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON effect INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.fault LIKE '%at_commit') EXECUTE FUNCTION at_commit();

-- Records the effect of a message. Returns the name of its fault, since only the driver can act out those of ../README.md.
CREATE FUNCTION effect(
    text, text, text, bytea, text, bigint, text DEFAULT NULL, bytea DEFAULT NULL, integer DEFAULT NULL)
RETURNS text LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
    planned text := (SELECT CASE WHEN nextval('calls') <= f.times THEN f.name END FROM fault f WHERE f.consumer = $1 AND f.id = $2);
BEGIN
    INSERT INTO effect
    VALUES ($1, $2, $3, $4, $5, $6, regexp_replace($7, '\\u(0000|d800)', '\\ufffd', 'gi')::jsonb, $8, $9, DEFAULT,
        CASE planned WHEN 'deferred' THEN -1 END, planned);
    CASE planned
        WHEN 'sql_error' THEN RAISE check_violation;
        WHEN 'sql_error_with_payload' THEN RAISE check_violation USING MESSAGE = encode($4, 'escape');
        -- After another effect of its transaction, this raises 21000.
        WHEN 'only_in_a_list' THEN PERFORM (SELECT 1 FROM effect e WHERE e.transaction = pg_current_xact_id());
        WHEN 'first_attempt' THEN ASSERT coalesce($9, 0) > 0;
        WHEN 'serialization' THEN RAISE serialization_failure;
        WHEN 'disk_full' THEN RAISE disk_full;
        WHEN 'out_of_memory' THEN RAISE out_of_memory;
        WHEN 'contended' THEN UPDATE total SET n = n + 1;
        WHEN 'contended_caught' THEN PERFORM count_if_possible();
        WHEN 'slow' THEN PERFORM pg_sleep(0.02);
        WHEN 'disconnect' THEN PERFORM disconnect();
        WHEN 'hang', 'borrow' THEN PERFORM pg_advisory_xact_lock_shared(1);
        WHEN 'lock_a' THEN PERFORM pg_advisory_xact_lock(11);
        WHEN 'lock_b' THEN PERFORM pg_advisory_xact_lock(12);
        -- COMMIT succeeds, and then waits for a standby that does not exist.
        WHEN 'hanging_commit' THEN SET LOCAL synchronous_commit = on;
        ELSE NULL;
    END CASE;
    RETURN coalesce(planned, 'none');
END $$;
