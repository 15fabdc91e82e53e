-- inbox_poll() redelivers stored messages like a broker. A lease only keeps other pollers away: inbox_take() alone
-- decides who runs a message. The "head" of a context is its first READY message, and a context is leased as long as
-- its head is.

-- Returns the message types that due messages of these sequences and plain consumers can have. NULL means all.
CREATE OR REPLACE FUNCTION @extschema@._inbox_due_types(consumers text[]) RETURNS text[]
LANGUAGE plpgsql AS $$
BEGIN
    IF consumers IS NOT NULL THEN
        RETURN ARRAY(
            SELECT unnest(consumers)
            UNION SELECT t.message_type FROM @extschema@.sequence_message_type t WHERE t.sequence_name = ANY (consumers)
            -- Forced, although their type is not declared.
            UNION SELECT m.message_type FROM @extschema@.sequenced_message m
                WHERE (m.invalid ->> 'consumer') COLLATE "C" = ANY (consumers) AND m.invalid IS NOT NULL
                  AND (m.next_attempt_at IS NULL) < true);
    END IF;
    RETURN ARRAY(
        WITH RECURSIVE type (name) AS (
            (SELECT m.message_type FROM @extschema@.sequenced_message m WHERE m.next_attempt_at IS NOT NULL
                ORDER BY 1, m.next_attempt_at LIMIT 1)
            UNION ALL
            SELECT (
                SELECT m.message_type FROM @extschema@.sequenced_message m
                WHERE m.next_attempt_at IS NOT NULL AND m.message_type > t.name ORDER BY 1, m.next_attempt_at LIMIT 1)
            FROM type t WHERE t.name IS NOT NULL)
        SELECT t.name FROM type t);
END $$;

-- Returns the messages of a consumer that have been due the longest, except leased ones and those that the caller has
-- seen.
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
            CROSS JOIN LATERAL (SELECT o.id FROM @extschema@.sequence_instance o
                WHERE o.name = consumer AND o.context_id = c.context LIMIT 1) AS i
            CROSS JOIN LATERAL (
                SELECT o.id, o.state, @extschema@._inbox_due_at(o.state, o.next_attempt_at, o.state_changed_at) AS due
                FROM @extschema@.sequenced_message o
                WHERE o.sequence_instance_id = i.id AND o.state IN ('FAILED', 'INCOMING', 'READY')
                  AND (o.next_attempt_at <= now) IS TRUE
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
            SELECT o.id, o.sequence_instance_id AS instance, o.state,
                @extschema@._inbox_due_at(o.state, o.next_attempt_at, o.state_changed_at) AS due
            FROM @extschema@.sequenced_message o
            WHERE o.message_type = t.name AND o.next_attempt_at > r.after AND o.next_attempt_at <= r.until
              AND CASE
                  WHEN o.leased_until > now THEN false
                  WHEN o.sequence_instance_id IS NULL THEN t.name = consumer AND o.id <> ALL (seen_messages)
                  ELSE o.sequence_instance_id <> ALL (seen_instances)
                      AND (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = o.sequence_instance_id)
                          = consumer
              END
            ORDER BY o.next_attempt_at LIMIT at_most) AS m
        ORDER BY m.due, m.id LIMIT at_most) AS d;
END $$;

-- Locks and returns the heads and plain messages that are due, the oldest first. It skips what another transaction has
-- locked, and so never finds a message whose handler is running. It also skips the messages "except_for", with their
-- contexts. "expired" are the heads that had a lease.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_heads(
    declared @extschema@.sequence_type, consumer text, contexts text[], at_most integer, except_for bigint[],
    OUT heads bigint[], OUT expired bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    now            timestamptz;
    types          text[] := @extschema@._inbox_due_types(ARRAY[consumer]);
    seen_messages  bigint[] := except_for;
    seen_instances bigint[] := '{}';
    wanted         integer := at_most;
    due            record;
    locked         bigint[];
    instance       bigint;
    candidates     bigint[];
BEGIN
    heads := '{}';
    IF except_for <> '{}' THEN
        seen_instances := array_remove(
            ARRAY(SELECT m.sequence_instance_id FROM @extschema@.sequenced_message m WHERE m.id = ANY (except_for)),
            NULL);
    END IF;
    WHILE wanted > 0 LOOP
        due := @extschema@._inbox_due_messages(consumer, types, contexts, wanted, seen_messages, seen_instances);
        EXIT WHEN due.messages IS NULL;
        locked := ARRAY(SELECT i.id FROM @extschema@.sequence_instance i WHERE i.id = ANY (due.instances)
            FOR NO KEY UPDATE SKIP LOCKED);
        FOREACH instance IN ARRAY locked LOOP
            CONTINUE WHEN array_position(due.undecided, instance) IS NULL;
            PERFORM @extschema@._inbox_catch_up(declared, @extschema@._inbox_lock_instance(instance));
        END LOOP;
        candidates := ARRAY(
            SELECT CASE
                WHEN d.instance IS NULL THEN d.id
                ELSE (SELECT l.head FROM @extschema@._inbox_line l WHERE l.id = d.instance)
            END
            FROM unnest(due.messages, due.instances) WITH ORDINALITY AS d (id, instance, n)
            WHERE d.instance IS NULL OR d.instance = ANY (locked) AND d.n = array_position(due.instances, d.instance));
        now := clock_timestamp();
        SELECT heads || array_agg(h.id), expired || array_agg(h.id) FILTER (WHERE h.leased_until IS NOT NULL)
        INTO heads, expired
        FROM (
            SELECT m.id, m.leased_until FROM @extschema@.sequenced_message m
            WHERE m.id = ANY (candidates) AND (m.next_attempt_at <= now) IS TRUE AND (m.leased_until > now) IS NOT TRUE
            ORDER BY array_position(candidates, m.id)
            FOR UPDATE SKIP LOCKED) AS h;
        EXIT WHEN cardinality(due.messages) < wanted;
        wanted := at_most - cardinality(heads);
        seen_messages := seen_messages || due.messages;
        seen_instances := seen_instances || array_remove(due.instances, NULL);
    END LOOP;
END $$;

-- Does the same, and looks at expired leases. Any message of a batch may have crashed its consumer, so it is only a
-- "suspect", to be delivered alone. If that lease expires too, it has failed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_choose_heads(
    declared @extschema@.sequence_type, consumer text, contexts text[], at_most integer, except_for bigint[],
    max_attempts integer, backoff interval,
    OUT heads bigint[], OUT suspect bigint)
LANGUAGE plpgsql AS $$
DECLARE
    locked  record;
    expired @extschema@.sequenced_message;
BEGIN
    LOOP
        locked := @extschema@._inbox_lock_heads(declared, consumer, contexts, at_most, except_for);
        heads := locked.heads;
        EXIT WHEN locked.expired IS NULL;
        FOR expired IN
            SELECT m.* FROM @extschema@.sequenced_message m WHERE m.id = ANY (locked.expired)
            ORDER BY array_position(locked.expired, m.id)
        LOOP
            IF expired.leased_alone THEN
                PERFORM @extschema@._inbox_fail_claimed(
                    CASE WHEN expired.sequence_instance_id IS NOT NULL THEN declared END,
                    @extschema@._inbox_lock_instance(expired.sequence_instance_id),
                    @extschema@._inbox_without_content(expired), NULL,
                    'the lease expired: the consumer crashed while it handled the message, or never took it',
                    max_attempts, backoff, false);
                heads := array_remove(heads, expired.id);
            ELSE
                suspect := coalesce(suspect, expired.id);
            END IF;
        END LOOP;
        EXIT WHEN heads <> '{}';     -- an empty result must mean that nothing is due
    END LOOP;
END $$;

-- Finds up to this many messages that can run after each head: the other READY ones of its context, or else the waiting
-- ones at the next positions. Returns the READY messages in order, how many waiting "followers" each has, and the
-- "last_followers".
CREATE OR REPLACE FUNCTION @extschema@._inbox_with_successors(
    heads bigint[], at_most integer, OUT ready bigint[], OUT followers integer[], OUT last_followers bigint[],
    OUT total integer)
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    IF at_most = 0 THEN
        ready := heads;
        total := cardinality(heads);
        followers := array_fill(0, ARRAY[total]);
        RETURN;
    END IF;
    SELECT array_agg(r.id), array_agg(cardinality(waiting.ids)), array_agg(waiting.ids[cardinality(waiting.ids)]),
        sum(1 + cardinality(waiting.ids))
    INTO ready, followers, last_followers, total
    FROM unnest(heads) AS h (id)
    CROSS JOIN LATERAL (
        SELECT o.sequence_instance_id AS instance, o.position, (     -- a forced message releases nothing
            SELECT coalesce(l.next_position = o.position, NOT l.has_failed) FROM @extschema@._inbox_line l
            WHERE l.id = o.sequence_instance_id) AS is_in_turn
        FROM @extschema@.sequenced_message o WHERE o.id = h.id LIMIT 1) AS m
    CROSS JOIN LATERAL (
        SELECT CASE WHEN bool_or(r.leased_until > now) THEN '{}' ELSE array_agg(r.id) END AS ids FROM (
            SELECT o.id, o.leased_until FROM @extschema@.sequenced_message o
            WHERE o.sequence_instance_id = m.instance AND o.state = 'READY' AND o.id <> h.id
            ORDER BY o.position, o.created_at LIMIT at_most) AS r) AS others
    CROSS JOIN LATERAL (
        SELECT ARRAY(
            SELECT w.id FROM (
                SELECT o.id, o.position - row_number() OVER (ORDER BY o.position ROWS CURRENT ROW) AS after
                FROM @extschema@.sequenced_message o
                WHERE o.sequence_instance_id = m.instance AND o.state = 'WAITING' AND o.position > 0
                ORDER BY o.position LIMIT at_most) AS w
            WHERE w.after = m.position AND m.is_in_turn AND others.ids IS NULL) AS ids
        OFFSET 0) AS waiting
    CROSS JOIN unnest(h.id || others.ids) AS r (id);
END $$;

-- Leases up to this many messages, and returns them as _inbox_with_successors() does. The first round takes few
-- contexts with long runs: that is cheaper for each message, and leaves the other contexts to other pollers. The second
-- one fills up with as many contexts as it takes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lease(
    declared @extschema@.sequence_type, consumer text, contexts text[], at_most integer, max_per_context integer,
    lease interval,
    max_attempts integer, backoff interval, OUT ready bigint[], OUT followers integer[])
LANGUAGE plpgsql AS $$
DECLARE
    longest integer := CASE WHEN declared.name IS NULL THEN 1 ELSE max_per_context END;
    wanted  integer := least(at_most, greatest(at_most / least(longest, 20), 5));
    room    integer := at_most;
    due     record;
    runs    record;
    until   timestamptz;
BEGIN
    ready := '{}';
    FOR round IN 1 .. 2 LOOP
        due := @extschema@._inbox_choose_heads(declared, consumer, contexts, wanted, ready, max_attempts, backoff);
        EXIT WHEN due.heads = '{}' OR due.suspect IS NOT NULL AND ready <> '{}';
        IF due.suspect IS NULL THEN
            runs := @extschema@._inbox_with_successors(due.heads, least(room / cardinality(due.heads), longest) - 1);
        ELSE
            runs := @extschema@._inbox_with_successors(ARRAY[due.suspect], 0);
        END IF;
        until := clock_timestamp() + lease;
        UPDATE @extschema@.sequenced_message m SET leased_until = until, leased_alone = due.suspect IS NOT NULL
        WHERE m.id = ANY (runs.ready || runs.last_followers);     -- see _inbox_run_end
        ready := ready || runs.ready;
        followers := followers || runs.followers;
        room := room - runs.total;
        EXIT WHEN due.suspect IS NOT NULL OR cardinality(due.heads) < wanted OR room = 0;
        wanted := room;
    END LOOP;
END $$;

-- Returns NULL unless the bytes are text in UTF-8 that this database can represent.
CREATE OR REPLACE FUNCTION @extschema@._inbox_as_text(bytes bytea) RETURNS text
LANGUAGE plpgsql IMMUTABLE STRICT AS $$
BEGIN
    -- Most binary formats have an early NUL, which is much cheaper to find than to catch.
    RETURN CASE WHEN position(decode('00', 'hex') IN substring(bytes FOR 64)) = 0 THEN convert_from(bytes, 'UTF8') END;
EXCEPTION
    WHEN data_exception THEN
        RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_poll(
    consumer text, max_messages integer DEFAULT 100, lease interval DEFAULT '30 seconds',
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds',
    contexts text[] DEFAULT NULL, max_per_context integer DEFAULT NULL)
RETURNS TABLE (
    id text, context text, payload bytea, type text, "position" bigint, message_key bytea, headers jsonb,
    payload_text text,
    attempts integer, alone boolean, message_id bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_bitmapscan TO off AS $$
DECLARE
    declared   @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    no_type    text := CASE WHEN @extschema@._inbox_is_untyped(declared) THEN consumer END;
    positioned boolean := @extschema@._inbox_has_positions(declared);
    leased     record;
BEGIN
    PERFORM @extschema@._inbox_check_count('max_messages', max_messages);
    PERFORM @extschema@._inbox_check_batch_size('max_messages', max_messages);
    PERFORM @extschema@._inbox_check_count('max_per_context', coalesce(max_per_context, 1));
    PERFORM @extschema@._inbox_check_batch_size('contexts', cardinality(contexts));
    PERFORM @extschema@._inbox_check_text('lease', lease::text, 1000);
    PERFORM @extschema@._inbox_check_delay('lease', lease);
    PERFORM @extschema@._inbox_check_retry_policy(max_attempts, backoff);
    leased := @extschema@._inbox_lease(
        declared, consumer, contexts, max_messages, max_per_context, lease, max_attempts, backoff);
    RETURN QUERY
        SELECT m.idempotence_id, coalesce(run.context, m.invalid ->> 'context'),
            m.payload, coalesce(
                m.label, CASE WHEN m.sequence_instance_id IS NOT NULL THEN nullif(m.message_type, no_type) END),
            coalesce(CASE WHEN positioned THEN m.position END, (m.invalid ->> 'position')::bigint),
            m.message_key, m.headers, @extschema@._inbox_as_text(m.payload), m.attempts, m.leased_alone, m.id
        FROM unnest(leased.ready, leased.followers) WITH ORDINALITY AS r (id, followers, n)
        CROSS JOIN LATERAL (
            SELECT o.sequence_instance_id AS instance, (
                SELECT i.context_id FROM @extschema@.sequence_instance i WHERE i.id = o.sequence_instance_id) AS context
            FROM @extschema@.sequenced_message o WHERE o.id = r.id LIMIT 1) AS run
        CROSS JOIN LATERAL (
            SELECT o.* FROM @extschema@.sequenced_message o WHERE o.id = r.id
            UNION ALL (
                SELECT o.* FROM @extschema@.sequenced_message o
                WHERE o.sequence_instance_id = run.instance AND o.state = 'WAITING' AND o.position > 0
                ORDER BY o.position LIMIT r.followers)) AS m
        ORDER BY r.n, m.position;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_poll IS
    'leases and returns the stored messages of a consumer that are due; commit, and then pass each to inbox_take()';
