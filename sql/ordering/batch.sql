-- Set-based steps for the common cases in a batch. Each one takes all messages of a context or none. It leaves the others to the
-- code for single messages, and has the same result as that would have.
--
-- A batch is a set of parallel arrays, and "ns" are the subscripts of the messages that a step may take. Every lookup is a scalar
-- subquery or has a LIMIT, so that Postgres cannot turn it into a join that reads a whole table.

-- Locks the instances of a batch, sorted by context, so that two batches cannot deadlock. First it creates those that the messages "ns"
-- need. Returns the instance of each message, or NULL. Unless the caller "will_process" messages, it does not wait for a running handler.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_batch(declared @extschema@.sequence_type, contexts text[], ns integer[], will_process boolean) RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    needs_all boolean := NOT will_process OR @extschema@._inbox_always_has_instance(declared);
    expiry    timestamptz := @extschema@._inbox_instance_expiry(declared);
    first     bigint := @extschema@._inbox_first_position(declared);
    missing   text[];
    locked    record;
BEGIN
    IF needs_all THEN
        missing := ARRAY(
            SELECT DISTINCT contexts[n] COLLATE "C" FROM unnest(ns) AS n
            WHERE (SELECT i.id FROM @extschema@.sequence_instance i WHERE i.name = declared.name AND i.context_id = contexts[n]) IS NULL
            ORDER BY 1);
    END IF;
    IF missing <> '{}' THEN
        INSERT INTO @extschema@.sequence_instance (name, context_id, retain_until, next_position)
        SELECT declared.name, c.context, expiry, first FROM unnest(missing) AS c (context)
        ON CONFLICT DO NOTHING;
    END IF;
    SELECT array_agg(CASE
        WHEN will_process THEN (
            SELECT i.id FROM @extschema@.sequence_instance i
            WHERE i.name = declared.name AND i.context_id = c.context AND (needs_all OR i.state = 'OPEN') FOR NO KEY UPDATE)
        ELSE (
            SELECT i.id FROM @extschema@.sequence_instance i WHERE i.name = declared.name AND i.context_id = c.context FOR NO KEY UPDATE SKIP LOCKED)
        END) AS instances, array_agg(c.n) AS ns
    INTO locked
    FROM (SELECT u.* FROM unnest(contexts) WITH ORDINALITY AS u (context, n) ORDER BY u.context COLLATE "C") AS c;
    RETURN ARRAY(SELECT u.instance FROM unnest(locked.instances, locked.ns) AS u (instance, n) ORDER BY u.n);
END $$;

-- Updates each locked instance once: for the reason, see _inbox_lock_instance(). "passed" has an instance once for each message that
-- was processed in it. Those that are not complete are open afterwards.
CREATE OR REPLACE FUNCTION @extschema@._inbox_update_instances(declared @extschema@.sequence_type, touched bigint[], passed bigint[], complete bigint[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    expiry timestamptz := @extschema@._inbox_instance_expiry(declared);
BEGIN
    IF complete <> '{}' THEN
        PERFORM @extschema@._inbox_close_instances(complete, @extschema@._inbox_closed_retention(declared));
        touched := ARRAY(SELECT unnest(touched) EXCEPT SELECT unnest(complete));
    END IF;
    UPDATE @extschema@.sequence_instance i SET
        next_position = CASE WHEN i.next_position IS NOT NULL THEN i.next_position + cardinality(array_positions(passed, i.id)) END,
        state = 'OPEN', closed_at = NULL, closed_by_operator = false,
        retain_until = CASE i.state WHEN 'OPEN' THEN i.retain_until ELSE expiry END
    WHERE i.id = ANY (touched);
END $$;

-- Claims new messages, all or none. Returns false if another transaction has claimed or stored one of them since the caller looked, or
-- has started a line for it, or if it may be known under one of the claim names "aliases".
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_all(
    declared @extschema@.sequence_type, aliases text[], types text[], keys text[], contexts text[], instances bigint[], ns integer[], states text[])
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF NOT @extschema@._inbox_insert_claims(declared, types, keys, instances, ns, states) OR @extschema@._inbox_any_is_known_as(aliases, keys, ns) THEN
        RAISE SQLSTATE 'IB001';
    ELSIF EXISTS (
        SELECT FROM unnest(ns) AS n
        WHERE (SELECT true FROM @extschema@.sequenced_message m WHERE m.message_type = types[n] AND m.idempotence_id = keys[n] LIMIT 1)
           OR instances[n] IS NULL AND contexts[n] IS NOT NULL
              AND (SELECT i.state = 'OPEN' FROM @extschema@.sequence_instance i WHERE i.name = declared.name AND i.context_id = contexts[n]))
    THEN
        RAISE SQLSTATE 'IB001';
    END IF;
    RETURN true;
EXCEPTION
    WHEN SQLSTATE 'IB001' THEN
        RETURN false;
END $$;

-- Returns the messages that form a run: the first in line of a stream's context, and the waiting ones at the next positions.
CREATE OR REPLACE FUNCTION @extschema@._inbox_find_runs(instances bigint[], records bigint[], ns integer[]) RETURNS integer[]
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT unnest(r.ns)
        FROM (
            SELECT b.instance, array_agg(b.n) AS ns, min(m.position) AS first
            FROM (SELECT n, instances[n] AS instance, row_number() OVER (PARTITION BY instances[n] ORDER BY n) AS rank FROM unnest(ns) AS n) AS b
            LEFT JOIN LATERAL (
                SELECT o.sequence_instance_id, o.state, o.position FROM @extschema@.sequenced_message o WHERE o.id = records[b.n] LIMIT 1) AS m ON true
            GROUP BY b.instance
            HAVING min(m.position - b.rank) = max(m.position - b.rank) AND bool_and((
                m.sequence_instance_id = b.instance AND m.position > 0
                AND m.state = CASE b.rank WHEN 1 THEN 'READY' ELSE 'WAITING' END) IS TRUE)) AS r
        WHERE (
            SELECT l.state = 'OPEN' AND l.processed_ahead = '{}' AND coalesce(l.next_position, r.first) = r.first AND l.has_one_head
                AND coalesce(l.first_waiting > r.first, true)
            FROM @extschema@._inbox_line l WHERE l.id = r.instance));
END $$;

-- Marks the next message as READY in each instance that a run was taken from. "passed" is as in _inbox_update_instances().
CREATE OR REPLACE FUNCTION @extschema@._inbox_release_after_runs(declared @extschema@.sequence_type, passed bigint[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    positioned boolean := @extschema@._inbox_has_positions(declared);
    next       record;
BEGIN
    SELECT array_agg(r.instance) FILTER (WHERE w.is_next) AS instances, array_agg(w.id) FILTER (WHERE w.is_next) AS messages,
        array_agg(r.instance) FILTER (WHERE w.id IS NULL AND NOT positioned) AS complete
    INTO next
    FROM (SELECT p.instance, count(*) AS length FROM unnest(passed) AS p (instance) GROUP BY p.instance) AS r
    LEFT JOIN LATERAL (
        SELECT m.id, NOT positioned OR m.position = (SELECT i.next_position + r.length FROM @extschema@.sequence_instance i WHERE i.id = r.instance) AS is_next
        FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = r.instance AND m.state = 'WAITING'
        ORDER BY m.position LIMIT 1) AS w ON true;
    PERFORM @extschema@._inbox_mark_ready(next.instances, next.messages), @extschema@._inbox_update_instances(declared, passed, passed, next.complete);
END $$;

-- Hands out stored messages: runs of a stream, or READY messages of a plain consumer. Returns the ones that it has taken.
CREATE OR REPLACE FUNCTION @extschema@._inbox_hand_out_batch(declared @extschema@.sequence_type, instances bigint[], records bigint[], ns integer[]) RETURNS integer[]
LANGUAGE plpgsql AS $$
DECLARE
    kind  text := CASE WHEN declared.name IS NULL THEN 'consumer' ELSE 'sequence' END;
    ids   bigint[];
    taken record;
BEGIN
    IF declared.name IS NULL THEN
        -- The record of a failed message must not be locked before its claim, and one that this waited for may have failed.
        ns := ARRAY(
            SELECT n FROM unnest(ns) AS n
            WHERE (
                SELECT true FROM @extschema@.sequenced_message m
                WHERE m.id = records[n] AND (m.state = 'READY' AND m.sequence_instance_id IS NULL) IS TRUE FOR UPDATE SKIP LOCKED));
    ELSIF @extschema@._inbox_is_stream(declared.ordering, declared.required_types) THEN
        ns := @extschema@._inbox_find_runs(instances, records, ns);
    ELSE
        RETURN '{}';
    END IF;
    ids := ARRAY(SELECT records[n] FROM unnest(ns) AS n);
    FOR taken IN
        WITH deleted AS (DELETE FROM @extschema@.sequenced_message m WHERE m.id = ANY (ids) RETURNING m.message_type, m.idempotence_id, m.attempts)
        SELECT d.message_type AS type, array_agg(d.idempotence_id) AS keys, count(*) FILTER (WHERE d.attempts > 0) AS retries
        FROM deleted d GROUP BY d.message_type
    LOOP
        PERFORM @extschema@._inbox_mark_all_processed(declared, taken.type, taken.keys),
            @extschema@._inbox_count_many(kind, taken.type, 'released', cardinality(taken.keys)), @extschema@._inbox_count_many(kind, taken.type, 'retried', taken.retries);
    END LOOP;
    IF FOUND AND declared.name IS NOT NULL THEN
        PERFORM @extschema@._inbox_release_after_runs(declared, ARRAY(SELECT instances[n] FROM unnest(ns) AS n));
    END IF;
    RETURN ns;
END $$;

-- Stores the claimed messages of a plan that are READY or WAITING, and updates the instances of all.
CREATE OR REPLACE FUNCTION @extschema@._inbox_accept_batch(
    declared @extschema@.sequence_type, types text[], keys text[], instances bigint[], labels text[],
    payloads bytea[], message_keys bytea[], all_headers jsonb[], ns integer[], states text[], places bigint[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now  timestamptz := clock_timestamp();
    due  timestamptz := now - @extschema@._inbox_backdating();
    used record;
BEGIN
    IF 'PROCESSED' <> ANY (states) THEN
        INSERT INTO @extschema@.sequenced_message
            (message_type, idempotence_id, sequence_instance_id, position, state, next_attempt_at, state_changed_at,
             payload, message_key, headers, label, is_tombstone)
        SELECT types[p.n], keys[p.n], instances[p.n], p.place, p.state, CASE p.state WHEN 'READY' THEN due END, now,
            payloads[p.n], message_keys[p.n], all_headers[p.n], labels[p.n], payloads[p.n] IS NULL
        FROM (SELECT u.* FROM unnest(ns, states, places) AS u (n, state, place) WHERE u.state <> 'PROCESSED' ORDER BY u.n) AS p;
    END IF;
    SELECT array_agg(instances[p.n]) AS touched, array_agg(instances[p.n]) FILTER (WHERE p.state = 'READY') AS ready,
        coalesce(array_agg(instances[p.n]) FILTER (WHERE p.state = 'PROCESSED'), '{}') AS passed
    INTO used
    FROM unnest(ns, states) AS p (n, state) WHERE instances[p.n] IS NOT NULL;
    IF used.touched IS NOT NULL THEN
        PERFORM @extschema@._inbox_update_instances(declared, used.touched, used.passed, @extschema@._inbox_completed_by_batch(declared, used.passed)), @extschema@._inbox_notify(used.ready);
    END IF;
END $$;
