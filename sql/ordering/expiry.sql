-- Housekeeping of instances and stored messages.
-- Access: operator.

-- Deletes skipped messages and the dead letters of plain consumers after dead_letter_retention. The instance of a
-- stream may never be deleted, so its dead letters that hold nothing back expire one by one, too. A position that is
-- skipped before its turn only loses its error texts, because _inbox_advance() needs the record to pass it. Returns the
-- number of changes. Locks only records, and skips locked ones.
CREATE OR REPLACE FUNCTION @extschema@._inbox_remove_leftovers(batch_size integer) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    ended_before timestamptz := clock_timestamp() - @extschema@._inbox_read_setting('dead_letter_retention')::interval;
    old          bigint[];
BEGIN
    old := ARRAY(
        SELECT m.id FROM @extschema@.sequenced_message m
        WHERE m.state_changed_at < ended_before
          AND isfinite(m.state_changed_at)     -- with the next line, the predicate of the index
          AND (@extschema@._inbox_is_dead(m.state, m.next_attempt_at) OR m.state = 'SKIPPED')
          AND (m.sequence_instance_id IS NULL OR (
              SELECT CASE
                  WHEN m.state = 'SKIPPED' THEN m.last_error IS NOT NULL OR m.errors <> '[]'
                      OR (m.position >= i.next_position AND NOT m.rejected) IS NOT TRUE
                  WHEN NOT @extschema@._inbox_is_stream(s.ordering, s.required_types) THEN false
                  WHEN s.ordering = 'arrival' THEN s.on_failure = 'skip' OR m.position IS NULL
                  ELSE m.position < i.next_position OR m.rejected AND (m.rejected_because = 'position_taken'
                      OR NOT EXISTS (
                          SELECT FROM @extschema@.sequenced_message w
                          WHERE w.sequence_instance_id = i.id AND w.state = 'WAITING'))
              END
              FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name
              WHERE i.id = m.sequence_instance_id))
        ORDER BY m.state_changed_at
        LIMIT batch_size
        FOR UPDATE SKIP LOCKED);
    DELETE FROM @extschema@.sequenced_message m
    WHERE m.id = ANY (old) AND (m.state <> 'SKIPPED' OR m.rejected OR (
        SELECT m.position >= i.next_position FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id)
        IS NOT TRUE);
    UPDATE @extschema@.sequenced_message m SET last_error = NULL, errors = '[]' WHERE m.id = ANY (old);
    RETURN cardinality(old);
END $$;

-- Of the given ended instances, returns those whose claims, dead letters and skipped messages are all older than their
-- retention. Without a list, returns any of them. The list keeps the second look to the instances that are locked:
--
--     1. Housekeeping finds removable instances, and locks those that it can.
--     2. A consumer has one of the others, and is storing a message in it.
--     3. Without the list, the DELETE would wait for the consumer, and then delete its new message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_removable_instances(candidates bigint[], batch_size integer)
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    now           timestamptz := clock_timestamp();
    failed_before timestamptz := now - @extschema@._inbox_read_setting('dead_letter_retention')::interval;
BEGIN
    RETURN ARRAY(
        SELECT i.id
        FROM @extschema@.sequence_type s
        JOIN @extschema@.sequence_instance i ON i.name = s.name
        WHERE i.state IN ('CLOSED', 'EXPIRED')
          -- A range, so that Postgres expects few rows and uses the index.
          AND i.retain_until BETWEEN '-infinity' AND now
          AND (candidates IS NULL OR i.id = ANY (candidates))
          AND NOT (i.state = 'EXPIRED' AND @extschema@._inbox_is_stream(s.ordering, s.required_types))
          AND NOT EXISTS (
              SELECT FROM @extschema@._inbox_retained c WHERE c.instance = i.id AND c.since > now - s.retention)
          AND NOT EXISTS (
              SELECT FROM @extschema@.sequenced_message m
              WHERE m.sequence_instance_id = i.id AND (m.state_changed_at > failed_before
                  OR m.state <> 'SKIPPED' AND NOT @extschema@._inbox_is_dead(m.state, m.next_attempt_at)))
        LIMIT batch_size);
END $$;

-- Streams never end. But their instances can have an end from an older version, or from a declaration with a final
-- type. If a declaration gives a stream an end, its instances get one, too. Returns the number of changes. Locks
-- instances, and skips locked ones.
-- Access: any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_keep_streams(batch_size integer) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    ended   record;
    changes bigint;
BEGIN
    UPDATE @extschema@.sequence_instance i SET state = 'OPEN', closed_at = NULL, retain_until = 'infinity'
    WHERE i.id = ANY (ARRAY(
        SELECT o.id
        FROM @extschema@.sequence_type s JOIN @extschema@.sequence_instance o ON o.name = s.name
        WHERE @extschema@._inbox_is_stream(s.ordering, s.required_types) AND o.state IN ('OPEN', 'EXPIRED')
          AND o.retain_until BETWEEN '-infinity' AND now
        LIMIT batch_size
        FOR UPDATE OF o SKIP LOCKED));
    GET DIAGNOSTICS changes = ROW_COUNT;
    FOR ended IN
        SELECT o.id, now + s.retention AS expiry
        FROM @extschema@.sequence_type s JOIN @extschema@.sequence_instance o ON o.name = s.name
        WHERE NOT @extschema@._inbox_is_stream(s.ordering, s.required_types) AND o.state = 'OPEN'
          AND o.retain_until = 'infinity'
        LIMIT batch_size
        FOR UPDATE OF o SKIP LOCKED
    LOOP
        UPDATE @extschema@.sequence_instance i SET retain_until = ended.expiry WHERE i.id = ended.id;
        changes := changes + 1;
    END LOOP;
    RETURN changes;
END $$;

-- Ends the instances whose retention is over. Locks them, and skips locked ones.
CREATE OR REPLACE FUNCTION @extschema@._inbox_end_overdue_instances(
    batch_size integer, OUT closed bigint, OUT expired bigint)
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    overdue record;
BEGIN
    closed := 0;
    expired := 0;
    -- An uncommitted claim locks its instance, so this skips the instance.
    FOR overdue IN
        SELECT i.id, i.name
        FROM @extschema@.sequence_type s
        JOIN @extschema@.sequence_instance i ON i.name = s.name
        WHERE i.state = 'OPEN' AND i.retain_until BETWEEN '-infinity' AND now AND i.retain_until < now - s.expiry_grace
          AND NOT @extschema@._inbox_is_stream(s.ordering, s.required_types)
          AND (SELECT true FROM @extschema@.inbox_paused_consumer p WHERE p.consumer = s.name) IS NULL
        LIMIT batch_size
        FOR UPDATE OF i SKIP LOCKED
    LOOP
        DECLARE
            declared @extschema@.sequence_type := @extschema@._inbox_declaration(overdue.name);
        BEGIN
            IF @extschema@._inbox_is_complete(declared, overdue.id) THEN
                PERFORM @extschema@._inbox_end_instance(declared, overdue.id, 'CLOSED', false, NULL);
                closed := closed + 1;
            ELSE
                PERFORM @extschema@._inbox_end_instance(
                    declared, overdue.id, 'EXPIRED', false, 'the sequence instance expired');
                expired := expired + 1;
            END IF;
        END;
    END LOOP;
END $$;

-- Does one batch of each kind of work above, and returns the numbers of instances. Locks the declarations, then
-- instances.
--
--     more   whether one kind has a backlog
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_messages(
    batch_size integer, OUT closed bigint, OUT expired bigint, OUT removed bigint, OUT more boolean)
LANGUAGE plpgsql AS $$
DECLARE
    kept  bigint;
    ended bigint[];
BEGIN
    -- A new declaration locks this table first and instances later. The same order here prevents a deadlock.
    LOCK TABLE @extschema@.sequence_instance IN ROW EXCLUSIVE MODE;
    kept := @extschema@._inbox_keep_streams(batch_size);
    more := @extschema@._inbox_expire_stream_claims(batch_size);
    SELECT e.* INTO closed, expired FROM @extschema@._inbox_end_overdue_instances(batch_size) AS e;

    ended := @extschema@._inbox_removable_instances(NULL, batch_size);
    ended := ARRAY(SELECT i.id FROM @extschema@.sequence_instance i WHERE i.id = ANY (ended) FOR UPDATE SKIP LOCKED);
    ended := @extschema@._inbox_removable_instances(ended, batch_size);  -- a message may have arrived before the lock
    DELETE FROM @extschema@.sequence_instance i WHERE i.id = ANY (ended);
    GET DIAGNOSTICS removed = ROW_COUNT;

    more := greatest(kept, closed + expired, removed, @extschema@._inbox_remove_leftovers(batch_size)) >= batch_size
        OR more;
END $$;
