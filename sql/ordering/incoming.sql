-- Set-based steps for INCOMING messages. A batch stores such messages without the lock of their instance, so it cannot
-- decide where they stand in the order. A poll later "settles" them: it gives each its place, and makes it READY or
-- WAITING. batch.sql explains the parameters.
--
-- A record is a stored message's row in sequenced_message. The line of a context is its stored messages, in order, and
-- the head is the first READY one. A parameter `line` or `lines` holds ids of instances.

-- Whether a line has no READY message, and waits for a retry that is not due yet.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_backing_off(line bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    RETURN (
        SELECT l.head IS NULL AND now < (
            SELECT r.next_attempt_at FROM @extschema@._inbox_retries_by_time r WHERE r.instance = l.id
            ORDER BY 1 LIMIT 1)
        FROM @extschema@._inbox_line l WHERE l.id = line) IS TRUE;
END $$;

-- Finds the contexts for which a batch should store its new messages as INCOMING, without locking the instance. These
-- are the contexts in which the new messages would have to wait anyway, and in which a poll has work to do: a head, a
-- due retry or INCOMING messages. A batch must not lock those, because it keeps its locks while the handlers of other
-- contexts run:
--
--     1. A batch locks a context, and stores a message behind a retry that is due.
--     2. A poll skips the context, because it is locked.
--     3. The batch commits, and the next one locks it again. The retry never runs.
--
-- This only takes a key-share lock on the instances, which keeps them from being deleted. A line may therefore move on
-- before the messages are stored. That does no harm: they then become READY when they are settled.
--
--     ns       afterwards only has the messages of the other contexts, or is NULL
--     behind   the messages of those contexts, or NULL
CREATE OR REPLACE FUNCTION @extschema@._inbox_find_behind_lines(
    declared @extschema@.sequence_type, instances bigint[], types text[], keys text[], positions bigint[],
    INOUT ns integer[], OUT behind integer[])
LANGUAGE plpgsql AS $$
BEGIN
    SELECT array_agg(u.n) INTO behind
    FROM (
        SELECT b.ns FROM @extschema@._inbox_by_instance(instances, ns) AS b
        WHERE (
            SELECT CASE
                -- Leave the context out if a poll has no work there. With arrival or position ordering, a message
                -- without a place does not count, because it holds nothing back.
                WHEN NOT l.has_incoming AND CASE declared.ordering
                    WHEN 'conditions' THEN l.head IS NULL AND NOT l.has_retry
                    ELSE declared.ordering = 'arrival' AND l.state <> 'OPEN' OR coalesce(l.last_ready, (
                        SELECT r.position FROM @extschema@._inbox_retries r WHERE r.instance = l.id
                        ORDER BY 1 LIMIT 1)) IS NULL
                END THEN false
                WHEN NOT l.has_incoming AND l.has_retry AND @extschema@._inbox_is_backing_off(l.id) THEN false
                WHEN declared.ordering <> 'arrival' AND EXISTS (
                    SELECT FROM unnest(b.ns) AS n WHERE CASE declared.ordering
                        WHEN 'position' THEN positions[n] <= l.next_position
                        ELSE @extschema@._inbox_conditions_blocker(declared, l.id, types[n], keys[n]) IS NULL
                    END) THEN false
                ELSE (SELECT true FROM @extschema@.sequence_instance i WHERE i.id = l.id FOR KEY SHARE SKIP LOCKED)
            END
            FROM @extschema@._inbox_line l WHERE l.id = b.instance)
        OFFSET 0) AS c
    CROSS JOIN unnest(c.ns) AS u (n);
    IF behind IS NOT NULL THEN
        ns := nullif(ARRAY(SELECT unnest(ns) EXCEPT SELECT unnest(behind)), '{}');
    END IF;
END $$;

-- Claims the selected new messages and stores them as INCOMING, all or none, as in _inbox_claim_all(). Expects
-- inbox_claim_ring to be locked against rotation, and the instances to be locked against deletion.
CREATE OR REPLACE FUNCTION @extschema@._inbox_store_incoming(
    declared @extschema@.sequence_type, aliases text[], types text[], keys text[], contexts text[], instances bigint[],
    positions bigint[], labels text[], payloads bytea[], message_keys bytea[], all_headers jsonb[], ns integer[])
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    states text[] := array_fill('INCOMING'::text, ARRAY[cardinality(ns)]);
    places bigint[] := CASE
        WHEN @extschema@._inbox_has_positions(declared) THEN ARRAY(SELECT positions[n] FROM unnest(ns) AS n)
    END;
BEGIN
    IF NOT @extschema@._inbox_claim_all(declared, aliases, types, keys, contexts, instances, ns, states) THEN
        RETURN false;
    END IF;
    PERFORM @extschema@._inbox_insert_records(
        types, keys, instances, labels, payloads, message_keys, all_headers, ns, states, places, are_due => true);
    PERFORM @extschema@._inbox_notify(ARRAY(SELECT DISTINCT instances[n] FROM unnest(ns) AS n));
    RETURN true;
END $$;

-- Settles many INCOMING messages at once, by planning them like a batch of new messages. Returns the subscripts of
-- those that _inbox_plan_batch() could plan, and leaves the others INCOMING. Expects the instances to be locked, and
-- locks the records.
--
--     records   the ids of the first INCOMING records of each instance, in their order
CREATE OR REPLACE FUNCTION @extschema@._inbox_settle_batch(
    declared @extschema@.sequence_type, records bigint[], instances bigint[], types text[], positions bigint[])
RETURNS integer[]
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    plan    record := @extschema@._inbox_plan_batch(
        declared, instances, types, positions, ARRAY(SELECT generate_subscripts(records, 1)), will_process => false,
        may_store => true, are_incoming => true);
    settled record;
BEGIN
    IF plan.ns IS NULL THEN
        RETURN NULL;
    END IF;
    FOR settled IN SELECT records[p.n] AS id, p.* FROM unnest(plan.ns, plan.states, plan.places) AS p (n, state, place)
    LOOP
        UPDATE @extschema@.sequenced_message m SET state = settled.state, position = settled.place,
            next_attempt_at = CASE settled.state WHEN 'READY' THEN now END, state_changed_at = now
        WHERE m.id = settled.id;
    END LOOP;
    PERFORM @extschema@._inbox_update_instances(
        declared, ARRAY(SELECT instances[n] FROM unnest(plan.ns) AS n), passed => '{}', complete => '{}');
    PERFORM @extschema@._inbox_notify(
        ARRAY(SELECT instances[p.n] FROM unnest(plan.ns, plan.states) AS p (n, state) WHERE p.state = 'READY'));
    RETURN plan.ns;
END $$;

-- Settles up to at_most INCOMING messages of the given instances, and returns their number. Each instance gets an equal
-- share, so that the backlog of one delays no other. If some do not use up their share, the first instances get the
-- rest. Locks the instances, and skips locked ones.
CREATE OR REPLACE FUNCTION @extschema@._inbox_try_settle(
    declared @extschema@.sequence_type, lines bigint[], at_most integer)
RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    records   bigint[];
    instances bigint[];
    types     text[];
    positions bigint[];
    share     integer;
    settled   integer[];
    rest      record;
BEGIN
    lines := ARRAY(
        SELECT i.id FROM @extschema@.sequence_instance i WHERE i.id = ANY (lines) AND (i.name = declared.name) IS TRUE
        LIMIT at_most FOR NO KEY UPDATE SKIP LOCKED);
    share := at_most / greatest(cardinality(lines), 1);
    SELECT array_agg(m.id), array_agg(m.instance), array_agg(m.message_type), array_agg(m.position)
    INTO records, instances, types, positions
    FROM (
        SELECT f.* FROM unnest(lines) AS l (id) CROSS JOIN LATERAL (
            SELECT o.* FROM @extschema@._inbox_incoming o WHERE o.instance = l.id ORDER BY o.arrival LIMIT share) AS f
        UNION ALL
        SELECT f.* FROM unnest(lines) AS l (id) CROSS JOIN LATERAL (
            SELECT o.* FROM @extschema@._inbox_incoming o WHERE o.instance = l.id ORDER BY o.arrival
            OFFSET share LIMIT at_most) AS f
        LIMIT at_most) AS m;
    IF records IS NULL THEN
        RETURN 0;
    ELSIF NOT @extschema@._inbox_is_recording(declared) THEN
        settled := @extschema@._inbox_settle_batch(declared, records, instances, types, positions);
    END IF;
    FOR rest IN
        SELECT instances[u.n] AS instance, array_agg(records[u.n] ORDER BY u.n) AS incoming
        FROM (SELECT generate_subscripts(records, 1) EXCEPT SELECT unnest(settled)) AS u (n) GROUP BY 1 ORDER BY 1
    LOOP
        PERFORM @extschema@._inbox_settle(declared, @extschema@._inbox_lock_instance(rest.instance), rest.incoming);
    END LOOP;
    RETURN cardinality(records);
END $$;

-- Settles INCOMING messages in the lines that only wait for a retry that is not due: up to twice as many as the batch
-- has just stored there, so that their number shrinks. Otherwise, all new messages of such a context would keep
-- arriving as INCOMING, and use up the number that each poll may settle. No poll has anything to run in those
-- instances, so the batch can keep their locks. It skips locked ones.
CREATE OR REPLACE FUNCTION @extschema@._inbox_settle_backing_off(
    declared @extschema@.sequence_type, instances bigint[], ns integer[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    lines  bigint[];
    stored integer;
BEGIN
    SELECT array_agg(b.instance), sum(cardinality(b.ns)) INTO lines, stored
    FROM (SELECT * FROM @extschema@._inbox_by_instance(instances, ns) OFFSET 0) AS b
    WHERE (SELECT CASE WHEN l.has_retry THEN @extschema@._inbox_is_backing_off(l.id) END
        FROM @extschema@._inbox_line l WHERE l.id = b.instance);
    IF lines IS NOT NULL THEN
        PERFORM @extschema@._inbox_try_settle(declared, lines, 2 * stored);
    END IF;
END $$;

-- Settles up to this many INCOMING messages of a sequence with these types, in the given contexts or else in any. Locks
-- their instances, and skips locked ones.
CREATE OR REPLACE FUNCTION @extschema@._inbox_settle_some(
    declared @extschema@.sequence_type, types text[], contexts text[], at_most integer)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    lines bigint[];
    after bigint := 0;
BEGIN
    IF contexts IS NOT NULL THEN
        lines := ARRAY(
            SELECT l.id FROM unnest(contexts) AS c (context) CROSS JOIN LATERAL (
                SELECT o.id FROM @extschema@._inbox_line o
                WHERE o.name = declared.name AND o.context_id = c.context AND o.has_incoming LIMIT 1) AS l);
        PERFORM @extschema@._inbox_try_settle(declared, lines, at_most);
        RETURN;
    END IF;
    WHILE at_most > 0 LOOP
        -- Each step jumps to the next instance, however many messages the last one has.
        WITH RECURSIVE step (instance, n) AS (
            SELECT after, 0
            UNION ALL
            SELECT (
                SELECT min((
                    SELECT o.instance FROM @extschema@._inbox_incoming_by_type o
                    WHERE o.message_type = t.name AND o.instance > s.instance ORDER BY 1 LIMIT 1))
                FROM unnest(types) AS t (name)), s.n + 1
            FROM step s WHERE s.instance IS NOT NULL AND s.n < at_most)
        SELECT array_agg(s.instance), max(s.instance) INTO lines, after
        FROM step s WHERE s.n > 0 AND s.instance IS NOT NULL;
        EXIT WHEN lines IS NULL;
        at_most := at_most - @extschema@._inbox_try_settle(declared, lines, at_most);
    END LOOP;
END $$;
