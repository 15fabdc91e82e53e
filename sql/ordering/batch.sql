-- Set-based steps, which handle the common cases of a batch for many messages at once. Each step handles either all
-- messages of a context or none. Those that it leaves out go through the code for single messages, and both ways must
-- have the same result.
--
-- A batch is a set of parallel arrays, one for each field of its messages. The parameter ns has the subscripts of the
-- messages that a step may take: the selected ones. Every lookup is a scalar subquery or has a LIMIT, so that Postgres
-- cannot turn it into a join that reads a whole table.
--
-- A record is a stored message's row in sequenced_message. The line of a context is its stored messages, in order. A
-- plan, from _inbox_plan_batch(), says for each new message whether it is PROCESSED now, or stored as READY or WAITING.

-- Returns the instance of each context, or NULL.
CREATE OR REPLACE FUNCTION @extschema@._inbox_find_instances(sequence text, contexts text[]) RETURNS bigint[]
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT (SELECT i.id FROM @extschema@.sequence_instance i WHERE i.name = sequence AND i.context_id = c.context)
        FROM unnest(contexts) AS c (context));
END $$;

-- Locks the instances of a batch, sorted by context, so that two batches cannot deadlock. First it creates those that
-- the selected messages need. Returns the instance of each message, or NULL.
--
--     instances   the result of _inbox_find_instances(), or NULL if no message is selected
--     spared      the messages that need no lock. Their instance is NULL in the result
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_batch(
    declared @extschema@.sequence_type, contexts text[], instances bigint[], ns integer[], spared integer[])
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    needs_all boolean := declared.ordering <> 'arrival';
    subscript integer;
BEGIN
    IF needs_all AND array_position(instances, NULL) IS NOT NULL THEN
        PERFORM @extschema@._inbox_create_instances(declared, contexts, instances, ns);
    -- No arrival context has an instance, so there is nothing to lock. _inbox_claim_all() checks again later that no
    -- line has appeared.
    ELSIF array_remove(instances, NULL) = '{}' THEN
        RETURN instances;
    END IF;
    FOREACH subscript IN ARRAY coalesce(spared, '{}') LOOP
        contexts[subscript] := NULL;
    END LOOP;
    RETURN ARRAY(
        WITH locked AS MATERIALIZED (
            SELECT c.members, (
                SELECT i.id FROM @extschema@.sequence_instance i
                WHERE i.name = declared.name AND i.context_id = c.context AND (needs_all OR i.state = 'OPEN' OR (
                    SELECT true FROM @extschema@._inbox_incoming m WHERE m.instance = i.id LIMIT 1))
                FOR NO KEY UPDATE) AS instance
            FROM (SELECT contexts[n] COLLATE "C" AS context, array_agg(n) AS members
                FROM generate_subscripts(contexts, 1) AS n GROUP BY 1 ORDER BY 1) AS c)
        SELECT u.instance FROM (SELECT l.instance, unnest(l.members) AS n FROM locked l) AS u ORDER BY u.n);
END $$;

-- Like _inbox_lock_batch(), for a batch that only stores its messages. It does not wait for an instance that a running
-- handler has locked, and returns NULL for the messages of that instance.
CREATE OR REPLACE FUNCTION @extschema@._inbox_try_lock_batch(
    declared @extschema@.sequence_type, contexts text[], ns integer[])
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    instances bigint[] := @extschema@._inbox_find_instances(declared.name, contexts);
    locked    bigint[];
    busy      bigint;
BEGIN
    IF array_position(instances, NULL) IS NOT NULL THEN
        PERFORM @extschema@._inbox_create_instances(declared, contexts, instances, ns);
        instances := @extschema@._inbox_find_instances(declared.name, contexts);
    END IF;
    locked := ARRAY(
        SELECT i.id FROM @extschema@.sequence_instance i WHERE i.id = ANY (instances) FOR NO KEY UPDATE SKIP LOCKED);
    FOREACH busy IN ARRAY ARRAY(SELECT unnest(instances) EXCEPT SELECT unnest(locked)) LOOP
        instances := array_replace(instances, busy, NULL);
    END LOOP;
    RETURN instances;
END $$;

-- Writes the effects of a batch to its instances, with one UPDATE for all messages. Even an instance that does not
-- change is updated, so that a transaction with an older snapshot gets 40001: see _inbox_lock_instance(). An arrival
-- instance that is not complete is open afterwards. Expects the instances to be locked.
--
--     touched    all instances in which the batch has processed or stored a message
--     passed     an instance once for each message that was processed in it
--     complete   the instances to close
CREATE OR REPLACE FUNCTION @extschema@._inbox_update_instances(
    declared @extschema@.sequence_type, touched bigint[], passed bigint[], complete bigint[])
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF complete <> '{}' THEN
        PERFORM @extschema@._inbox_close_instances(declared, complete);
        IF NOT @extschema@._inbox_has_positions(declared) THEN
            touched := ARRAY(SELECT unnest(touched) EXCEPT SELECT unnest(complete));
        END IF;
    END IF;
    IF declared.ordering = 'arrival' THEN
        UPDATE @extschema@.sequence_instance i
        SET state = 'OPEN', closed_at = NULL, closed_by_operator = false, retain_until = 'infinity'
        WHERE i.id = ANY (touched);
    ELSE
        UPDATE @extschema@.sequence_instance i SET next_position = CASE
            WHEN i.next_position IS NOT NULL THEN i.next_position + cardinality(array_positions(passed, i.id))
        END
        WHERE i.id = ANY (touched);
    END IF;
END $$;

-- Claims the selected new messages, all or none. Returns false if another transaction has claimed or stored one of them
-- since the caller looked, or has started a line in its context. Expects inbox_claim_ring to be locked against
-- rotation, and the instances to be locked.
--
--     aliases   the other claim names of the messages. It also returns false if one may be known under them
--     states    for each selected message, its state in the plan
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_all(
    declared @extschema@.sequence_type, aliases text[], types text[], keys text[], contexts text[], instances bigint[],
    ns integer[], states text[])
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_insert_claims(declared, types, keys, instances, ns, states);
    IF @extschema@._inbox_any_is_known_as(aliases, keys, ns) THEN
        RAISE SQLSTATE 'IB001';
    ELSIF EXISTS (
        SELECT FROM unnest(ns) AS n
        WHERE (SELECT true FROM @extschema@.sequenced_message m
            WHERE m.message_type = types[n] AND m.idempotence_id = keys[n] LIMIT 1)
           OR instances[n] IS NULL AND contexts[n] IS NOT NULL AND (
               SELECT l.state = 'OPEN' OR l.has_incoming FROM @extschema@._inbox_line l
               WHERE l.name = declared.name AND l.context_id = contexts[n]))
    THEN
        RAISE SQLSTATE 'IB001';
    END IF;
    RETURN true;
EXCEPTION
    WHEN unique_violation OR SQLSTATE 'IB001' THEN
        RETURN false;
END $$;

-- Finds the contexts whose selected messages can be handed out together, as a run: they are the context's only READY
-- message, and the WAITING ones that directly follow it. With position ordering, they must have the next positions.
--
--     positions    the positions that the caller has passed, which must equal the stored ones. NULL with arrival
--                  ordering
--     ns           is returned with only the messages of those contexts
--     records      the ids of their records
--     successors   the ids of the records that become READY once the runs are processed
--     released     the instance of each successor
--     complete     the arrival instances whose lines are empty after the runs
CREATE OR REPLACE FUNCTION @extschema@._inbox_find_runs(
    declared @extschema@.sequence_type, instances bigint[], types text[], keys text[], positions bigint[],
    INOUT ns integer[], OUT records bigint[], OUT successors bigint[], OUT released bigint[], OUT complete bigint[])
LANGUAGE plpgsql AS $$
BEGIN
    WITH run AS (
        SELECT c.instance, c.ns, line.ids[:c.length] AS ids,
            -- Only an arrival line has no next position. It is complete if no record follows the run.
            i.next_position IS NULL AND cardinality(line.ids) = c.length AND NOT i.has_incoming AS is_complete,
            -- The record that follows is released, unless there is a gap before its position.
            CASE WHEN (line.places[c.length + 1] - c.length <> i.next_position) IS NOT TRUE
                THEN line.ids[c.length + 1]
            END AS successor
        -- c: the selected messages of each context, in the order of the batch.
        FROM (SELECT b.*, cardinality(b.ns) AS length FROM @extschema@._inbox_by_instance(instances, ns) AS b) AS c
        -- i: its instance, if that is open and has no retry, dead letter, skipped or forced message in the way.
        CROSS JOIN LATERAL (
            SELECT l.next_position, l.has_incoming FROM @extschema@._inbox_line l
            WHERE l.id = c.instance AND (l.state = 'OPEN' AND l.processed_ahead = '{}' AND NOT l.has_retry AND CASE
                WHEN l.next_position IS NULL THEN declared.on_failure = 'skip' OR l.last_failed IS NULL
                ELSE greatest(0, l.last_failed, l.last_skipped) < l.next_position
            END) IS TRUE
            LIMIT 1) AS i
        -- line: the front of the line, with one record more than the batch has messages. A second READY one is read
        -- only to notice it.
        CROSS JOIN LATERAL (
            SELECT array_agg(m.id) AS ids, array_agg(m.position) AS places, count(*) FILTER (
                WHERE m.idempotence_id = keys[c.ns[m.rank]] AND m.message_type = types[c.ns[m.rank]]
                  AND (m.position <> positions[c.ns[m.rank]]) IS NOT TRUE) AS matches,
                count(*) FILTER (WHERE m.rank = 1) AS ready
            FROM (
                (SELECT o.id, o.position, o.message_type, o.idempotence_id, 1 AS rank
                 FROM @extschema@.sequenced_message o
                 WHERE o.sequence_instance_id = c.instance AND o.state = 'READY' LIMIT 2)
                UNION ALL
                (SELECT o.id, o.position, o.message_type, o.idempotence_id,
                     1 + row_number() OVER (ORDER BY o.position ROWS CURRENT ROW)
                 FROM @extschema@.sequenced_message o
                 WHERE o.sequence_instance_id = c.instance AND o.state = 'WAITING' LIMIT c.length)
                ORDER BY rank) AS m) AS line
        -- The records are the selected messages, in their order. Only the first is READY, and it has a place. No
        -- WAITING one can be ahead of it: with no failure in the way, that would have been released, too.
        WHERE line.matches = c.length AND line.ready = 1 AND line.places[1] > 0
          -- Positions begin with the next one, and have no gap.
          AND (i.next_position IS NULL
              OR line.places[1] = i.next_position AND line.places[c.length] - c.length = i.next_position - 1))
    SELECT ARRAY(SELECT unnest(o.ns) FROM run o), ARRAY(SELECT unnest(o.ids) FROM run o),
        array_agg(r.successor) FILTER (WHERE r.successor IS NOT NULL),
        array_agg(r.instance) FILTER (WHERE r.successor IS NOT NULL), array_agg(r.instance) FILTER (WHERE r.is_complete)
    INTO ns, records, successors, released, complete
    FROM run r;
END $$;

-- Deletes the records of stored messages and marks their claims, so that they count as processed when this transaction
-- commits. Expects their instances to be locked, or for a plain consumer, the records.
CREATE OR REPLACE FUNCTION @extschema@._inbox_hand_out_records(declared @extschema@.sequence_type, records bigint[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    kind  text := CASE WHEN declared.name IS NULL THEN 'consumer' ELSE 'sequence' END;
    taken record;
BEGIN
    FOR taken IN
        WITH deleted AS (
            DELETE FROM @extschema@.sequenced_message m WHERE m.id = ANY (records)
            RETURNING m.message_type, m.idempotence_id, m.attempts, m.created_at)
        SELECT d.message_type AS type, array_agg(d.idempotence_id) AS keys, min(d.created_at) AS since,
            count(*) FILTER (WHERE d.attempts > 0) AS retries
        FROM deleted d GROUP BY d.message_type
    LOOP
        PERFORM @extschema@._inbox_mark_all_processed(declared, taken.type, taken.keys, taken.since);
        PERFORM @extschema@._inbox_count(kind, taken.type, 'released', cardinality(taken.keys));
        PERFORM @extschema@._inbox_count(kind, taken.type, 'retried', taken.retries);
    END LOOP;
END $$;

-- Hands out stored messages, which then count as processed: runs of a context, or READY messages of a plain consumer.
-- Returns the subscripts of the messages that it has handed out. Expects the instances to be locked, and locks the
-- records.
CREATE OR REPLACE FUNCTION @extschema@._inbox_hand_out_batch(
    declared @extschema@.sequence_type, instances bigint[], types text[], keys text[], positions bigint[], ns integer[])
RETURNS integer[]
LANGUAGE plpgsql AS $$
DECLARE
    records  bigint[];
    runs     record;
    passed   bigint[];
    instance bigint;
BEGIN
    IF declared.name IS NULL THEN
        -- Lock only READY records, because the lock order puts a FAILED message's claim before its record. Skip locked
        -- ones for the same reason: the message could have become FAILED by the end of the wait.
        SELECT array_agg(n), array_agg(m.id) INTO ns, records
        FROM unnest(ns) AS n
        CROSS JOIN LATERAL (
            SELECT o.id FROM @extschema@.sequenced_message o
            WHERE o.message_type = types[n] AND o.idempotence_id = keys[n]
              AND (o.state = 'READY' AND o.sequence_instance_id IS NULL) IS TRUE
            FOR UPDATE SKIP LOCKED) AS m;
        PERFORM @extschema@._inbox_hand_out_records(declared, records);
    ELSIF declared.ordering = 'conditions' THEN
        SELECT r.* INTO ns, records FROM @extschema@._inbox_conditions_runs(declared, instances, types, keys, ns) AS r;
        PERFORM @extschema@._inbox_hand_out_records(declared, records);
        FOREACH instance IN ARRAY ARRAY(SELECT DISTINCT instances[n] FROM unnest(ns) AS n) LOOP
            PERFORM @extschema@._inbox_release_successors(declared, @extschema@._inbox_lock_instance(instance));
        END LOOP;
    ELSE
        runs := @extschema@._inbox_find_runs(
            declared, instances, types, keys, CASE WHEN @extschema@._inbox_has_positions(declared) THEN positions END,
            ns);
        ns := runs.ns;
        passed := ARRAY(SELECT instances[n] FROM unnest(ns) AS n);
        PERFORM @extschema@._inbox_hand_out_records(declared, runs.records);
        PERFORM @extschema@._inbox_mark_ready(runs.released, runs.successors, true);
        PERFORM @extschema@._inbox_update_instances(
            declared, passed, passed, runs.complete || @extschema@._inbox_completed_by_batch(declared, passed));
    END IF;
    RETURN coalesce(ns, '{}');
END $$;

-- Writes the records of the selected messages, unless their state is PROCESSED. Expects the caller to have claimed
-- them.
--
--     are_due   whether those that are not WAITING get a next_attempt_at, through which polls find them
CREATE OR REPLACE FUNCTION @extschema@._inbox_insert_records(
    types text[], keys text[], instances bigint[], labels text[], payloads bytea[], message_keys bytea[],
    all_headers jsonb[], ns integer[], states text[], places bigint[], are_due boolean)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    INSERT INTO @extschema@.sequenced_message
        (message_type, idempotence_id, sequence_instance_id, position, state, next_attempt_at, state_changed_at,
         payload, message_key, headers, label, is_tombstone)
    SELECT types[p.n], keys[p.n], instances[p.n], p.place, p.state,
        CASE WHEN are_due AND p.state <> 'WAITING' THEN now END, now,
        payloads[p.n], message_keys[p.n], all_headers[p.n], labels[p.n], payloads[p.n] IS NULL
    FROM (SELECT u.* FROM unnest(ns, states, places) AS u (n, state, place) WHERE u.state <> 'PROCESSED'
        ORDER BY u.n) AS p;
END $$;

-- Stores the claimed messages of a plan that are READY or WAITING, and updates the instances of all. Expects the
-- instances to be locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_accept_batch(
    declared @extschema@.sequence_type, types text[], keys text[], instances bigint[], labels text[],
    payloads bytea[], message_keys bytea[], all_headers jsonb[], ns integer[], states text[], places bigint[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    -- Whether each message that the plan makes READY is sure to be the first of its line. With conditions, it is not.
    are_heads boolean := declared.ordering IS DISTINCT FROM 'conditions';
    used      record;
BEGIN
    IF 'PROCESSED' <> ANY (states) THEN
        PERFORM @extschema@._inbox_insert_records(
            types, keys, instances, labels, payloads, message_keys, all_headers, ns, states, places, are_heads);
    END IF;
    SELECT array_agg(instances[p.n]) AS touched, array_agg(instances[p.n]) FILTER (WHERE p.state = 'READY') AS ready,
        coalesce(array_agg(instances[p.n]) FILTER (WHERE p.state = 'PROCESSED'), '{}') AS passed
    INTO used
    FROM unnest(ns, states) AS p (n, state) WHERE instances[p.n] IS NOT NULL;
    IF used.touched IS NOT NULL THEN
        PERFORM @extschema@._inbox_update_instances(
            declared, used.touched, used.passed, @extschema@._inbox_completed_by_batch(declared, used.passed));
        PERFORM @extschema@._inbox_notify(used.ready);
    END IF;
    IF NOT are_heads AND used.ready IS NOT NULL THEN
        PERFORM @extschema@._inbox_promote_heads(ARRAY(SELECT DISTINCT unnest(used.ready)));
    END IF;
END $$;
