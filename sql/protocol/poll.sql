-- inbox_poll() redelivers stored messages like a broker. A lease only keeps other pollers away: inbox_take() alone
-- decides who runs a message. A context is leased as long as its head is. All functions expect the declarations to be
-- locked, and skip what another transaction has locked, so they never find a message whose handler is running.

-- Finds the messages that have been due the longest: plain ones, and the heads and retries of lines.
--
--     types          the names under which the consumer's lines are queued
--     contexts       if not NULL, it only looks at these contexts
--     plain_queues   the queues of _inbox_due in which it looks for plain messages
--     line_queues    the same for messages with a context
--     since          the due time at which the search starts. Afterwards, that of the first message, for the next
--                    search. While a snapshot is held, the index has entries of all messages that were processed, and
--                    a poll should pass them only once
--     messages       the ids of their records, the oldest first
CREATE OR REPLACE FUNCTION @extschema@._inbox_due_messages(
    consumer text, types text[], contexts text[], plain_queues text[], line_queues text[], at_most bigint,
    INOUT since timestamptz, OUT messages bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    IF contexts IS NOT NULL THEN
        -- The candidates of each context are its head and its first due retry.
        messages := ARRAY(
            SELECT d.id
            FROM (SELECT DISTINCT unnest(contexts)) AS c (context)
            CROSS JOIN LATERAL (
                SELECT o.id FROM @extschema@.sequence_instance o WHERE o.name = consumer AND o.context_id = c.context
                LIMIT 1) AS i
            CROSS JOIN LATERAL (
                SELECT l.head AS id FROM @extschema@._inbox_line l WHERE l.id = i.id
                UNION ALL (
                    SELECT r.id FROM @extschema@._inbox_retries_by_time r
                    WHERE r.instance = i.id AND r.next_attempt_at <= now ORDER BY r.next_attempt_at LIMIT 1)) AS m
            CROSS JOIN LATERAL (SELECT o.* FROM @extschema@._inbox_due o WHERE o.id = m.id LIMIT 1) AS d
            WHERE (d.queue = ANY (line_queues) AND (d.queue = 'READY' OR d.due_at <= now)) IS TRUE
            ORDER BY d.due_at, d.id LIMIT at_most);
        RETURN;
    END IF;
    -- Reads the front of each queue, and merges them. A READY message only counts if it is still the head of its line.
    SELECT coalesce(min(f.due_at), since), coalesce(array_agg(f.id), '{}') INTO since, messages
    FROM (
        SELECT d.id, d.due_at
        FROM (
            SELECT consumer, true, unnest(plain_queues)
            UNION ALL
            SELECT t.name, false, unnest(line_queues) FROM unnest(types) AS t (name)) AS q (name, is_plain, queue)
        CROSS JOIN LATERAL (
            SELECT o.id, o.due_at FROM @extschema@._inbox_due o
            WHERE o.queued_under = q.name AND o.is_plain = q.is_plain AND o.queue = q.queue
              AND o.due_at BETWEEN since AND CASE q.queue WHEN 'READY' THEN 'infinity' ELSE now END
              AND (q.is_plain OR (
                  SELECT l.name = consumer AND (o.state <> 'READY' OR l.head = o.id) FROM @extschema@._inbox_line l
                  WHERE l.id = o.instance))
            ORDER BY o.due_at, o.id LIMIT at_most) AS d
        ORDER BY d.due_at, d.id LIMIT at_most) AS f;
END $$;

-- Locks up to this many of the due messages that _inbox_due_messages() has found, and skips those that another
-- transaction has. The instance is locked first. The lock of a record also checks its newest version:
--
--     1. A finds a message that is due.
--     2. B leases it, or records a failure with a backoff, and commits.
--     3. A locks it. Without the check, both polls would return it, or A would skip the backoff.
--
--     tried           the retries that this poll has met already
--     wants_expired   whether it looks for messages whose lease has expired, or for those without one
--     heads           the heads and plain messages that it has locked
--     retries         the retries of lines, for which it has only locked the instance
--     lines           the instance of each of those
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_due(
    due bigint[], tried bigint[], wants_expired boolean, at_most integer,
    OUT heads bigint[], OUT retries bigint[], OUT lines bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    SELECT coalesce(array_agg(h.id) FILTER (WHERE NOT h.is_retry), '{}'), array_agg(h.id) FILTER (WHERE h.is_retry),
        array_agg(h.instance) FILTER (WHERE h.is_retry)
    INTO heads, retries, lines
    FROM (
        SELECT m.* FROM unnest(due) AS d (id)
        CROSS JOIN LATERAL (
            SELECT o.id, o.sequence_instance_id AS instance,
                o.state = 'FAILED' AND o.sequence_instance_id IS NOT NULL AS is_retry
            FROM @extschema@.sequenced_message o WHERE o.id = d.id LIMIT 1) AS m
        WHERE CASE
            WHEN m.is_retry AND m.id IN (SELECT unnest(tried)) THEN false
            WHEN m.instance IS NOT NULL AND (
                SELECT true FROM @extschema@.sequence_instance i WHERE i.id = m.instance
                FOR NO KEY UPDATE SKIP LOCKED) IS NULL
                THEN false
            ELSE m.is_retry OR (
                SELECT true FROM @extschema@.sequenced_message o
                WHERE o.id = m.id AND (o.leased_until > now) IS NOT TRUE
                  AND (o.leased_until IS NOT NULL OR o.leased_alone) = wants_expired
                  AND (o.state = 'READY' OR m.instance IS NULL AND o.next_attempt_at <= now) IS TRUE
                FOR UPDATE SKIP LOCKED)
        END
        LIMIT at_most) AS h;
END $$;

-- Locks up to this many heads and plain messages in these queues, the oldest first, with their instances. It looks
-- further if other transactions have the first messages. It requeues the retries that it meets, but only as many as it
-- may return, or 100 if that is more: later polls do the rest. _inbox_due_messages() explains the other parameters.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_heads(
    declared @extschema@.sequence_type, consumer text, types text[], contexts text[], queues text[], at_most integer,
    INOUT since timestamptz, OUT heads bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    reach         bigint := at_most;
    requeues_left integer := greatest(at_most, 100);
    line_queues   text[] := queues;
    search        record;
    locked        record;
    requeued      bigint[];
    tried         bigint[] := '{}';
BEGIN
    LOOP
        search := @extschema@._inbox_due_messages(consumer, types, contexts, queues, line_queues, reach, since);
        since := search.since;
        heads := '{}';
        EXIT WHEN search.messages = '{}';
        locked := @extschema@._inbox_lock_due(search.messages, tried, 'LEASED' = ANY (queues), at_most);
        heads := locked.heads;
        IF locked.retries IS NOT NULL THEN
            requeued := @extschema@._inbox_due_retries(locked.lines, requeues_left);
            PERFORM @extschema@._inbox_try_requeue(declared, requeued);
            -- They have new due times, which are earlier if the clock was set back.
            SELECT least(since, min((SELECT m.next_attempt_at FROM @extschema@.sequenced_message m WHERE m.id = r.id)))
            INTO since FROM unnest(requeued) AS r (id);
            tried := tried || locked.retries;
            requeues_left := requeues_left - greatest(cardinality(requeued), 1);
            IF requeues_left <= 0 THEN     -- only the queue READY has no retries
                line_queues := CASE WHEN 'READY' = ANY (queues) THEN ARRAY['READY'] ELSE '{}' END;
            END IF;
        ELSE
            EXIT WHEN cardinality(heads) = at_most OR cardinality(search.messages) < reach;
            reach := reach * 4;
        END IF;
    END LOOP;
END $$;

-- Locks a message that may have crashed its consumer, or returns none. Any message of a poll that has expired is such
-- a suspect, to be delivered alone. If that lease expires too, it has failed. One poll records up to 100 such
-- failures.
--
--     since   when the oldest lease has expired
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_suspect(
    declared @extschema@.sequence_type, consumer text, types text[], contexts text[], max_attempts integer,
    backoff interval, since timestamptz)
RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    suspect bigint;
    message @extschema@.sequenced_message;
    failure @extschema@.sequenced_message;
BEGIN
    FOR failures IN 1 .. 100 LOOP
        suspect := (@extschema@._inbox_lock_heads(declared, consumer, types, contexts, '{LEASED}', 1, since)).heads[1];
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = suspect;
        IF message.leased_until IS NULL OR NOT message.leased_alone THEN
            RETURN suspect;
        END IF;
        failure := @extschema@._inbox_without_content(message);
        failure.last_error := 'the lease expired: the consumer crashed while it handled the message, or never took it';
        PERFORM @extschema@._inbox_fail_claimed(
            CASE WHEN message.sequence_instance_id IS NOT NULL THEN declared END,
            @extschema@._inbox_lock_instance(message.sequence_instance_id), failure, NULL, true, 'crash', max_attempts,
            backoff);
    END LOOP;
    RETURN NULL;
END $$;

-- Returns each head with up to this many messages that can run after it: the other READY ones of its context, or else
-- the waiting ones that are next. Expects the instances to be locked.
--
--     messages    the ids of their records, run after run
--     sizes       the bytes of each
--     are_ready   whether each is READY
CREATE OR REPLACE FUNCTION @extschema@._inbox_runs(
    declared @extschema@.sequence_type, heads bigint[], at_most integer,
    OUT messages bigint[], OUT sizes bigint[], OUT are_ready boolean[])
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    IF at_most = 0 THEN
        messages := heads;
        are_ready := array_fill(true, ARRAY[cardinality(heads)]);
        sizes := ARRAY(
            SELECT (SELECT @extschema@._inbox_size(m.payload, m.message_key, m.headers)
                FROM @extschema@.sequenced_message m WHERE m.id = h)
            FROM unnest(heads) AS h);
        RETURN;
    END IF;
    SELECT array_agg(m.id), array_agg(m.size), array_agg(m.is_ready) INTO messages, sizes, are_ready
    FROM unnest(heads) AS u (id)
    CROSS JOIN LATERAL (
        SELECT o.id, o.sequence_instance_id AS instance, o.position,
            @extschema@._inbox_size(o.payload, o.message_key, o.headers) AS size
        FROM @extschema@.sequenced_message o WHERE o.id = u.id LIMIT 1) AS h
    CROSS JOIN LATERAL (
        SELECT h.id, h.size, true AS is_ready
        UNION ALL
        -- The other READY messages, up to the first one that is leased or must be delivered alone.
        SELECT r.id, r.size, true FROM (
            SELECT o.id, @extschema@._inbox_size(o.payload, o.message_key, o.headers) AS size,
                bool_or(o.leased_until > now OR o.leased_alone) OVER (
                    ORDER BY o.position, coalesce(o.arrival_id, o.id) ROWS UNBOUNDED PRECEDING) AS is_blocked
            FROM @extschema@.sequenced_message o
            WHERE o.sequence_instance_id = h.instance AND o.state = 'READY' AND o.id <> h.id LIMIT at_most) AS r
        WHERE r.is_blocked IS NOT TRUE
        UNION ALL
        -- The WAITING messages. Those that follow the head without a gap have its position in the column after.
        SELECT w.id, w.size, false FROM (
            SELECT o.id, @extschema@._inbox_size(o.payload, o.message_key, o.headers) AS size,
                o.position, o.position - row_number() OVER (ORDER BY o.position ROWS CURRENT ROW) AS after
            FROM @extschema@.sequenced_message o
            WHERE o.sequence_instance_id = h.instance AND o.state = 'WAITING' AND o.position > 0 AND NOT o.leased_alone
            LIMIT at_most) AS w
        -- The places of an arrival line may have gaps.
        WHERE (w.after = h.position OR declared.ordering = 'arrival')
          -- The head must release them. It does not if it was forced, if a failure holds the line back, or if another
          -- message is READY.
          AND (
            SELECT coalesce(
                    l.next_position = h.position,
                    NOT CASE declared.on_failure WHEN 'skip' THEN l.has_retry ELSE l.has_failed END)
                AND (SELECT true FROM @extschema@.sequenced_message o
                     WHERE o.sequence_instance_id = l.id AND o.state = 'READY' AND o.id <> h.id LIMIT 1) IS NULL
            FROM @extschema@._inbox_line l WHERE l.id = h.instance)) AS m;
END $$;

-- Leases a suspect, or else up to this many messages with up to 16 MiB, but at least one. The first round takes few
-- contexts with long runs: that is cheaper for each message, and leaves the other contexts to other pollers. The second
-- one fills up with as many contexts as it takes. Locks their instances and heads.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lease(
    declared @extschema@.sequence_type, name text, contexts text[], at_most integer, max_per_context integer,
    lease interval, max_attempts integer, backoff interval)
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    types   text[] := CASE WHEN declared.name IS NOT NULL THEN @extschema@._inbox_due_types(ARRAY[name]) END;
    longest integer := CASE WHEN declared.name IS NULL THEN 1 ELSE max_per_context END;
    wanted  integer := least(at_most, greatest(at_most / least(longest, 20), 5));
    leased  bigint[] := '{}';
    room    bigint := 16777216;
    since   timestamptz := '-infinity';
    facts   record;
    locked  record;
    heads   bigint[];
    runs    record;
    fitting integer;
    size    bigint;
    until   timestamptz;
BEGIN
    SELECT EXISTS (SELECT FROM @extschema@.inbox_paused_consumer p WHERE p.consumer = name) AS is_paused,
        EXISTS (SELECT FROM unnest(types) AS t (type) WHERE (
            SELECT m.instance FROM @extschema@._inbox_incoming_by_type m WHERE m.message_type = t.type
            ORDER BY 1 LIMIT 1
        ) IS NOT NULL) AS has_incoming,
        (SELECT min((
            SELECT d.due_at FROM @extschema@._inbox_due d
            WHERE d.queued_under = q.under AND d.is_plain = q.is_plain AND d.queue = 'LEASED' AND d.due_at <= now
            ORDER BY 1 LIMIT 1))
         FROM (SELECT name, true UNION ALL SELECT unnest(types), false) AS q (under, is_plain)) AS expired_since
    INTO facts;
    IF facts.is_paused THEN
        RETURN leased;
    ELSIF facts.has_incoming THEN
        PERFORM @extschema@._inbox_settle_some(declared, types, contexts, greatest(at_most, 100));
    END IF;
    IF facts.expired_since IS NOT NULL THEN
        heads := ARRAY[@extschema@._inbox_lock_suspect(
            declared, name, types, contexts, max_attempts, backoff, facts.expired_since)];
        until := clock_timestamp() + lease;
        UPDATE @extschema@.sequenced_message m SET leased_until = until, leased_alone = true WHERE m.id = heads[1];
        IF FOUND THEN
            RETURN heads;
        END IF;
    END IF;
    FOR round IN 1 .. 2 LOOP
        locked := @extschema@._inbox_lock_heads(declared, name, types, contexts, '{READY,FAILED}', wanted, since);
        since := locked.since;
        heads := locked.heads;
        EXIT WHEN heads = '{}';
        runs := @extschema@._inbox_runs(
            declared, heads, least((at_most - cardinality(leased)) / cardinality(heads), longest) - 1);
        fitting := 0;
        FOREACH size IN ARRAY runs.sizes LOOP
            room := room - size;
            EXIT WHEN room < 0 AND cardinality(leased) + fitting > 0;
            fitting := fitting + 1;
        END LOOP;
        until := clock_timestamp() + lease;
        UPDATE @extschema@.sequenced_message m SET leased_until = until WHERE m.id = ANY (ARRAY(  -- see _inbox_run_end
            SELECT r.id FROM unnest(runs.messages[:fitting], runs.are_ready[:fitting], runs.are_ready[2:fitting])
                AS r (id, is_ready, next_is_ready)
            WHERE r.is_ready OR coalesce(r.next_is_ready, true)));
        leased := leased || runs.messages[:fitting];
        EXIT WHEN cardinality(heads) < wanted OR cardinality(leased) = at_most OR room < 0;
        wanted := at_most - cardinality(leased);
    END LOOP;
    RETURN leased;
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
    consumer   text COLLATE "default" := inbox_poll.consumer;
    contexts   text[] COLLATE "default" := inbox_poll.contexts;
    declared   @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    no_type    text COLLATE "default" := CASE WHEN @extschema@._inbox_is_untyped(declared) THEN consumer END;
    positioned boolean := @extschema@._inbox_has_positions(declared);
    leased     bigint[];
BEGIN
    IF (max_messages BETWEEN 1 AND 10000 AND least(max_per_context, 1) = 1
        AND greatest(cardinality(contexts), 0) <= 10000
        AND max_attempts >= 1 AND lease BETWEEN '0' AND '1 year' AND backoff BETWEEN '0' AND '1 year') IS NOT TRUE
    THEN
        PERFORM @extschema@._inbox_check_count('max_messages', max_messages);
        PERFORM @extschema@._inbox_check_batch_size('max_messages', max_messages);
        PERFORM @extschema@._inbox_check_count('max_per_context', coalesce(max_per_context, 1));
        PERFORM @extschema@._inbox_check_batch_size('contexts', cardinality(contexts));
        PERFORM @extschema@._inbox_check_text('lease', lease::text, 1000);
        PERFORM @extschema@._inbox_check_delay('lease', lease);
        PERFORM @extschema@._inbox_check_retry_policy(max_attempts, backoff);
    END IF;
    leased := @extschema@._inbox_lease(
        declared, consumer, contexts, max_messages, max_per_context, lease, max_attempts, backoff);
    RETURN QUERY
        SELECT m.idempotence_id, coalesce(
                (SELECT i.context_id FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id),
                m.invalid ->> 'context'),
            m.payload,
            coalesce(m.label, CASE WHEN m.sequence_instance_id IS NOT NULL THEN nullif(m.message_type, no_type) END),
            coalesce(CASE WHEN positioned THEN m.position END, (m.invalid ->> 'position')::bigint),
            m.message_key, m.headers, @extschema@._inbox_as_text(m.payload), m.attempts, m.leased_alone, m.id
        FROM unnest(leased) WITH ORDINALITY AS r (id, n)
        CROSS JOIN LATERAL (SELECT o.* FROM @extschema@.sequenced_message o WHERE o.id = r.id LIMIT 1) AS m
        ORDER BY r.n;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_poll IS
    'leases and returns the stored messages of a consumer that are due; commit, and then pass each to inbox_take()';
