-- inbox_retry_all() lists a consumer's dead letters once, and retries each in a transaction of its own. A retry locks
-- its context until the commit, so one transaction for all would stall the consumer. The list also ends the call if
-- messages fail again meanwhile.
-- Access: operator.

-- Counts the types that must run before a type, directly or through others. A successor therefore has more than each of
-- its predecessors, unless their conditions name each other.
CREATE OR REPLACE FUNCTION @extschema@._inbox_count_ancestors(type text) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        WITH RECURSIVE ancestor (name) AS (
            SELECT type COLLATE "C"
            UNION
            SELECT unnest(t.predecessors)
            FROM ancestor a JOIN @extschema@.sequence_message_type t ON t.message_type = a.name)
        SELECT count(*) - 1 FROM ancestor);
END $$;

-- Checks the arguments of inbox_retry_all(), and returns the row ids of the dead letters that they select.
--
-- With on_failure => 'skip', no message waits for a dead letter, so a worker would run one that is retried too early
-- before its predecessor. The list therefore has those of a context in its order, which only with arrival ordering is
-- that of their ids. The contexts take turns, so that a retry seldom waits for the handler of the one before it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_list_dead_letters(
    consumer text, type text, error_like text, per_second double precision)
RETURNS bigint[]
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer   text COLLATE "default" := _inbox_list_dead_letters.consumer;
    type       text COLLATE "default" := _inbox_list_dead_letters.type;
    error_like text COLLATE "default" := _inbox_list_dead_letters.error_like;
    declared   @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    positioned boolean := @extschema@._inbox_has_positions(declared);
BEGIN
    IF per_second NOT BETWEEN 1e-3 AND 1e9 THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('per_second must be between 0.001 and 1000000000: %s', per_second),
            'It limits how many dead letters are retried in a second.', 'Leave it out for no limit.');
    END IF;
    RETURN ARRAY(
        WITH dead AS MATERIALIZED (
            SELECT m.id, m.sequence_instance_id AS instance, m.message_type, coalesce(m.arrival_id, m.id) AS arrival,
                CASE WHEN positioned THEN m.position END AS place
            FROM @extschema@.sequenced_message m
            WHERE @extschema@._inbox_is_dead(m.state, m.next_attempt_at)
              AND consumer = coalesce(
                  (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id),
                  m.message_type)
              AND (type IS NULL OR coalesce(m.label, m.message_type) = type)
              AND (error_like IS NULL OR coalesce(m.last_error, '') LIKE error_like))
        SELECT d.id FROM dead d
        ORDER BY
            row_number() OVER (PARTITION BY d.instance ORDER BY d.place, (
                SELECT jsonb_object_agg(t.message_type, @extschema@._inbox_count_ancestors(t.message_type))
                FROM (SELECT DISTINCT o.message_type FROM dead o) AS t) -> d.message_type, d.arrival),
            d.id);
END $$;

-- Retries a dead letter, unless it needs an operator's care. Returns whether it has, or NULL if the message is no
-- longer a dead letter. Has the locks of inbox_retry().
CREATE OR REPLACE FUNCTION @extschema@._inbox_retry_dead_letter(stored bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    needs_care boolean;
BEGIN
    -- A plain consumer's message stays FAILED after a retry, so without this lock two calls could both count it.
    PERFORM FROM @extschema@.sequenced_message m
    WHERE m.id = stored AND (m.sequence_instance_id IS NULL) IS TRUE FOR UPDATE;
    SELECT v.invalid OR NOT @extschema@._inbox_has_payload(m.payload, m.is_tombstone) INTO needs_care
    FROM @extschema@.inbox_messages v JOIN @extschema@.sequenced_message m ON m.id = v.id
    WHERE v.id = stored AND v.status = 'dead';
    IF needs_care IS NOT FALSE THEN
        RETURN NOT needs_care;
    ELSIF @extschema@.inbox_retry(stored) THEN
        RETURN true;
    END IF;
    -- Either its sequence still rejects it, or somebody else has dealt with it while we waited for its context.
    RETURN (SELECT false FROM @extschema@.inbox_messages v WHERE v.id = stored AND v.status = 'dead');
END $$;

-- Sleeps until the next retry may start, and returns that time. `previous` is the same for the last retry. It makes up
-- for 10 ms at most: enough for the coarseness of a sleep, but not for a burst after a long wait for a lock.
CREATE OR REPLACE FUNCTION @extschema@._inbox_pace(previous timestamptz, per_second double precision)
RETURNS timestamptz
LANGUAGE plpgsql STRICT SET search_path FROM CURRENT AS $$
DECLARE
    due timestamptz := greatest(previous + interval '1 s' / per_second, clock_timestamp() - interval '10 ms');
BEGIN
    PERFORM pg_sleep_until(due);
    RETURN due;
END $$;

-- A procedure that commits cannot have a SET clause, so this runs with the caller's search_path.
CREATE OR REPLACE PROCEDURE @extschema@.inbox_retry_all(
    consumer text, type text DEFAULT NULL, error_like text DEFAULT NULL, per_second double precision DEFAULT NULL,
    INOUT retried bigint DEFAULT NULL, INOUT left_out bigint DEFAULT NULL)
LANGUAGE plpgsql AS $$
DECLARE
    dead        bigint[];
    stored      bigint;
    started_at  pg_catalog.timestamptz;
    was_retried boolean;
BEGIN
    -- At a higher isolation level, each retry that meets a consumer would raise 40001. AND CHAIN keeps the level.
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    dead := @extschema@._inbox_list_dead_letters(consumer, type, error_like, per_second);
    COMMIT AND CHAIN;
    started_at := pg_catalog.clock_timestamp();
    retried := 0;
    left_out := 0;
    FOREACH stored IN ARRAY dead LOOP
        IF was_retried THEN
            started_at := @extschema@._inbox_pace(started_at, per_second);
        END IF;
        was_retried := @extschema@._inbox_retry_dead_letter(stored);
        COMMIT AND CHAIN;
        IF was_retried THEN
            retried := retried OPERATOR(pg_catalog.+) 1;
        ELSIF NOT was_retried THEN
            left_out := left_out OPERATOR(pg_catalog.+) 1;
        END IF;
    END LOOP;
END $$;
COMMENT ON PROCEDURE @extschema@.inbox_retry_all IS
    'retries the dead letters of a consumer in the order of their contexts, and commits after each; it leaves out '
    'those that need care';
