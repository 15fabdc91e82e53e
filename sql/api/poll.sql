-- inbox_poll() redelivers stored messages like a broker. A lease only keeps other pollers away: inbox_take() alone decides who runs a
-- message. The "head" of a context is its first READY message, and a context is leased as long as its head is.

-- Returns the messages of a consumer that have been due the longest, except leased ones and those that the caller has seen.
CREATE OR REPLACE FUNCTION @extschema@._inbox_due_messages(
    consumer text, types text[], contexts text[], at_most integer, seen_messages bigint[], seen_instances bigint[],
    OUT messages bigint[], OUT instances bigint[], OUT undecided bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    now    timestamptz := clock_timestamp();
    border timestamptz := now - @extschema@._inbox_backdating() / 2;
BEGIN
    IF contexts IS NOT NULL THEN
        SELECT array_agg(d.id), array_agg(d.instance), array_agg(d.instance) FILTER (WHERE d.state <> 'READY')
        INTO messages, instances, undecided
        FROM (
            SELECT m.id, i.id AS instance, m.state
            FROM unnest(contexts) AS c (context)
            CROSS JOIN LATERAL (SELECT o.id FROM @extschema@.sequence_instance o WHERE o.name = consumer AND o.context_id = c.context LIMIT 1) AS i
            CROSS JOIN LATERAL (
                SELECT o.id, o.state, @extschema@._inbox_due_at(o.state, o.next_attempt_at, o.state_changed_at) AS due FROM @extschema@.sequenced_message o
                WHERE o.sequence_instance_id = i.id AND o.state IN ('FAILED', 'INCOMING', 'READY') AND (o.next_attempt_at <= now) IS TRUE
                LIMIT 1) AS m
            WHERE i.id <> ALL (seen_instances)
            ORDER BY m.due LIMIT at_most) AS d;
        RETURN;
    END IF;

    -- The index has two sorted ranges for each type: the backdated messages, and the retries.
    SELECT array_agg(d.id), array_agg(d.instance), array_agg(d.instance) FILTER (WHERE d.state <> 'READY')
    INTO messages, instances, undecided
    FROM (
        SELECT m.id, m.instance, m.state
        FROM unnest(types) AS t (name)
        CROSS JOIN (VALUES ('-infinity', border), (border, now)) AS r (after, until)
        CROSS JOIN LATERAL (
            SELECT o.id, o.sequence_instance_id AS instance, o.state, @extschema@._inbox_due_at(o.state, o.next_attempt_at, o.state_changed_at) AS due
            FROM @extschema@.sequenced_message o
            WHERE o.message_type = t.name AND o.next_attempt_at > r.after AND o.next_attempt_at <= r.until
              AND CASE
                  WHEN o.leased_until > now THEN false
                  WHEN o.sequence_instance_id IS NULL THEN t.name = consumer AND o.id <> ALL (seen_messages)
                  ELSE o.sequence_instance_id <> ALL (seen_instances)
                      AND (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = o.sequence_instance_id) = consumer
              END
            ORDER BY o.next_attempt_at LIMIT at_most) AS m
        ORDER BY m.due, m.id LIMIT at_most) AS d;
END $$;

-- Locks and returns the heads and plain messages that are due, the oldest first. It skips what another transaction has locked, and so never
-- finds a message whose handler is running. It also skips the messages "except_for", with their contexts.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_heads(declared @extschema@.sequence_type, consumer text, contexts text[], at_most integer, except_for bigint[])
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    now            timestamptz;
    types          text[] := @extschema@._inbox_due_types(ARRAY[consumer]);
    seen_messages  bigint[] := except_for;
    seen_instances bigint[] := CASE except_for WHEN '{}' THEN '{}' ELSE
        array_remove(ARRAY(SELECT DISTINCT m.sequence_instance_id FROM @extschema@.sequenced_message m WHERE m.id = ANY (except_for)), NULL) END;
    heads          bigint[] := '{}';
    wanted         integer := at_most;
    due            record;
    locked         bigint[];
    instance       bigint;
    candidates     bigint[];
BEGIN
    WHILE wanted > 0 LOOP
        due := @extschema@._inbox_due_messages(consumer, types, contexts, wanted, seen_messages, seen_instances);
        EXIT WHEN due.messages IS NULL;
        locked := ARRAY(SELECT i.id FROM @extschema@.sequence_instance i WHERE i.id = ANY (due.instances) FOR NO KEY UPDATE SKIP LOCKED);
        FOR instance IN SELECT unnest(due.undecided) INTERSECT SELECT unnest(locked) LOOP
            PERFORM @extschema@._inbox_catch_up(declared, @extschema@._inbox_lock_instance(instance));
        END LOOP;
        candidates := ARRAY(
            SELECT CASE WHEN d.instance IS NULL THEN d.id ELSE (SELECT l.head FROM @extschema@._inbox_line l WHERE l.id = d.instance) END
            FROM unnest(due.messages, due.instances) WITH ORDINALITY AS d (id, instance, n)
            WHERE d.instance IS NULL OR d.instance = ANY (locked) AND d.n = array_position(due.instances, d.instance));
        now := clock_timestamp();
        heads := heads || ARRAY(
            SELECT m.id FROM @extschema@.sequenced_message m
            WHERE m.id = ANY (candidates) AND (m.next_attempt_at <= now) IS TRUE AND (m.leased_until > now) IS NOT TRUE
            ORDER BY array_position(candidates, m.id)
            FOR UPDATE SKIP LOCKED);
        EXIT WHEN cardinality(due.messages) < wanted;
        wanted := at_most - cardinality(heads);
        seen_messages := seen_messages || due.messages;
        seen_instances := seen_instances || array_remove(due.instances, NULL);
    END LOOP;
    RETURN heads;
END $$;

-- Does the same, and looks at expired leases. Any message of a batch may have crashed its consumer, so it is only a "suspect", to be
-- delivered alone. If that lease expires too, it has failed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_choose_heads(
    declared @extschema@.sequence_type, consumer text, contexts text[], at_most integer, except_for bigint[], max_attempts integer, backoff interval,
    OUT heads bigint[], OUT suspect bigint)
LANGUAGE plpgsql AS $$
DECLARE
    expired @extschema@.sequenced_message;
BEGIN
    LOOP
        heads := @extschema@._inbox_lock_heads(declared, consumer, contexts, at_most, except_for);
        FOR expired IN
            SELECT m.* FROM @extschema@.sequenced_message m WHERE m.id = ANY (heads) AND m.leased_until IS NOT NULL ORDER BY array_position(heads, m.id)
        LOOP
            IF expired.leased_alone THEN
                PERFORM @extschema@._inbox_fail_claimed(
                    CASE WHEN expired.sequence_instance_id IS NOT NULL THEN declared END, @extschema@._inbox_lock_instance(expired.sequence_instance_id),
                    @extschema@._inbox_without_content(expired), NULL,
                    'the lease expired: the consumer crashed while it handled the message, or never took it',
                    max_attempts, backoff, false);
                heads := array_remove(heads, expired.id);
            ELSE
                suspect := coalesce(suspect, expired.id);
            END IF;
        END LOOP;
        EXIT WHEN NOT FOUND OR heads <> '{}';     -- an empty result must mean that nothing is due
    END LOOP;
END $$;

-- Returns each head, followed by up to this many messages that can run after it: the other READY ones of its context, or else the waiting
-- ones at the next positions.
CREATE OR REPLACE FUNCTION @extschema@._inbox_with_successors(heads bigint[], at_most integer) RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    RETURN ARRAY(
        SELECT unnest(h.id || coalesce(
            (SELECT CASE WHEN bool_or(r.leased_until > now) THEN '{}' ELSE array_agg(r.id) END FROM (
                SELECT o.id, o.leased_until FROM @extschema@.sequenced_message o
                WHERE o.sequence_instance_id = m.instance AND o.state = 'READY' AND o.id <> h.id
                ORDER BY o.position, o.created_at LIMIT at_most) AS r),
            ARRAY(
                SELECT w.id FROM (
                    SELECT o.id, o.position - row_number() OVER (ORDER BY o.position) AS after FROM @extschema@.sequenced_message o
                    WHERE o.sequence_instance_id = m.instance AND o.state = 'WAITING' AND o.position > 0
                    ORDER BY o.position LIMIT at_most) AS w
                WHERE w.after = m.position AND m.is_in_turn)))
        FROM unnest(heads) AS h (id)
        CROSS JOIN LATERAL (
            SELECT o.sequence_instance_id AS instance, o.position, (     -- a forced message releases nothing
                SELECT coalesce(l.next_position = o.position, NOT l.has_failed) FROM @extschema@._inbox_line l WHERE l.id = o.sequence_instance_id) AS is_in_turn
            FROM @extschema@.sequenced_message o WHERE o.id = h.id LIMIT 1) AS m);
END $$;

-- Leases up to this many messages, and returns them in order. The first round takes few contexts with long runs: that is cheaper for each
-- message, and leaves the other contexts to other pollers. The second one fills up with as many contexts as it takes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lease(
    declared @extschema@.sequence_type, consumer text, contexts text[], at_most integer, max_per_context integer, lease interval,
    max_attempts integer, backoff interval)
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    longest integer := CASE WHEN declared.name IS NULL THEN 1 ELSE max_per_context END;
    wanted  integer := least(at_most, greatest(at_most / least(longest, 20), 5));
    leased  bigint[] := '{}';
    due     record;
    length  integer;
    chosen  bigint[];
    until   timestamptz;
BEGIN
    FOR round IN 1 .. 2 LOOP
        due := @extschema@._inbox_choose_heads(declared, consumer, contexts, wanted, leased, max_attempts, backoff);
        EXIT WHEN due.heads = '{}' OR due.suspect IS NOT NULL AND leased <> '{}';
        length := least((at_most - cardinality(leased)) / cardinality(due.heads), longest);
        chosen := CASE
            WHEN due.suspect IS NOT NULL THEN ARRAY[due.suspect]
            WHEN length > 1 THEN @extschema@._inbox_with_successors(due.heads, length - 1)
            ELSE due.heads
        END;
        until := clock_timestamp() + lease;
        UPDATE @extschema@.sequenced_message m SET leased_until = until, leased_alone = due.suspect IS NOT NULL WHERE m.id = ANY (chosen);
        leased := leased || chosen;
        EXIT WHEN due.suspect IS NOT NULL OR cardinality(due.heads) < wanted OR cardinality(leased) = at_most;
        wanted := at_most - cardinality(leased);
    END LOOP;
    RETURN leased;
END $$;

-- Returns NULL unless the bytes are text in UTF-8 that this database can represent.
CREATE OR REPLACE FUNCTION @extschema@._inbox_as_text(bytes bytea) RETURNS text
LANGUAGE plpgsql IMMUTABLE STRICT AS $$
BEGIN
    RETURN convert_from(bytes, 'UTF8');
EXCEPTION
    WHEN data_exception THEN
        RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_poll(
    consumer text, max_messages integer DEFAULT 100, lease interval DEFAULT '30 seconds',
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds',
    contexts text[] DEFAULT NULL, max_per_context integer DEFAULT NULL)
RETURNS TABLE (
    id text, context text, payload bytea, type text, "position" bigint, message_key bytea, headers jsonb, payload_text text,
    attempts integer, alone boolean, message_id bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_bitmapscan TO off AS $$
DECLARE
    declared   @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    no_type    text := CASE WHEN @extschema@._inbox_is_untyped(declared) THEN consumer END;
    positioned boolean := @extschema@._inbox_has_positions(declared);
    chosen     bigint[];
BEGIN
    PERFORM @extschema@._inbox_check_count('max_messages', max_messages), @extschema@._inbox_check_batch_size('max_messages', max_messages),
        @extschema@._inbox_check_count('max_per_context', coalesce(max_per_context, 1)), @extschema@._inbox_check_batch_size('contexts', cardinality(contexts)),
        @extschema@._inbox_check_text('lease', lease::text, 1000), @extschema@._inbox_check_delay('lease', lease), @extschema@._inbox_check_retry_policy(max_attempts, backoff);
    chosen := @extschema@._inbox_lease(declared, consumer, contexts, max_messages, max_per_context, lease, max_attempts, backoff);
    RETURN QUERY
        SELECT m.idempotence_id,
            coalesce((SELECT i.context_id FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id), m.invalid ->> 'context'),
            m.payload, coalesce(m.label, CASE WHEN m.sequence_instance_id IS NOT NULL THEN nullif(m.message_type, no_type) END),
            coalesce(CASE WHEN positioned THEN m.position END, (m.invalid ->> 'position')::bigint),
            m.message_key, m.headers, @extschema@._inbox_as_text(m.payload), m.attempts, m.leased_alone, m.id
        FROM @extschema@.sequenced_message m WHERE m.id = ANY (chosen)
        ORDER BY array_position(chosen, m.id);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_poll IS
    'leases and returns the stored messages of a consumer that are due; commit, and then pass each to inbox_take()';
