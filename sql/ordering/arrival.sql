-- Ordering by arrival. dispatch.sql lists the questions that an ordering answers.
--
-- The stored messages of a context form a line, and "position" is the place in it. Only a context with a line has an
-- open instance, so a message that need not wait writes nothing but its claim.

-- Returns the first place in line, or NULL if no message holds back others. With on_failure => 'skip', dead letters
-- do not. There is one query for each state, because then each one reads a single entry of the index.
CREATE OR REPLACE FUNCTION @extschema@._inbox_first_in_line(declared @extschema@.sequence_type, instance bigint)
RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN least(
        (SELECT m.position FROM @extschema@.sequenced_message m
            WHERE m.sequence_instance_id = instance AND m.state = 'FAILED'
            AND (declared.on_failure = 'block' OR m.next_attempt_at IS NOT NULL) ORDER BY 1 LIMIT 1),
        (SELECT m.position FROM @extschema@.sequenced_message m
            WHERE m.sequence_instance_id = instance AND m.state = 'READY' ORDER BY 1 LIMIT 1),
        (SELECT m.position FROM @extschema@.sequenced_message m
            WHERE m.sequence_instance_id = instance AND m.state = 'WAITING' ORDER BY 1 LIMIT 1));
END $$;

-- Returns the place of a message: the one that its record "known" has in this line, or behind all others.
CREATE OR REPLACE FUNCTION @extschema@._inbox_place_in_line(instance bigint, known @extschema@.sequenced_message)
RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    IF known.sequence_instance_id = instance AND known.position IS NOT NULL THEN
        RETURN known.position;
    END IF;
    RETURN (SELECT 1 + greatest(0, l.last_failed, l.last_ready, l.last_waiting) FROM @extschema@._inbox_line l
        WHERE l.id = instance);
END $$;

-- Locks the line of a context, if there is one, and claims a message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_claim(
    declared @extschema@.sequence_type, context text, type text, key text, OUT instance @extschema@.sequence_instance,
    OUT is_claimed boolean)
LANGUAGE plpgsql AS $$
BEGIN
    -- If a failure has started a line while this waited for the claim, the inner block gives the claim back, and this
    -- begins again: locks of instances come before claims.
    LOOP
        PERFORM @extschema@._inbox_lock_old_instance(type, key, declared.name, context);
        IF current_setting('transaction_isolation') = 'read committed' THEN
            UPDATE @extschema@.sequence_instance i SET state = i.state
            WHERE i.name = declared.name AND i.context_id = context AND (i.state = 'OPEN') IS TRUE
            RETURNING i.* INTO instance;
        ELSE
            -- Creating the instance raises 40001 if a failure has created it after this transaction's snapshot.
            instance := @extschema@._inbox_lock_context(declared, context);
        END IF;
        BEGIN
            is_claimed := @extschema@._inbox_insert_claim(declared, type, key, instance.id, 'stored');
            EXIT WHEN NOT is_claimed OR instance.id IS NOT NULL OR NOT EXISTS (
                SELECT FROM @extschema@.sequence_instance i
                WHERE i.name = declared.name AND i.context_id = context AND (i.state = 'OPEN') IS TRUE);
            RAISE SQLSTATE 'IB001';
        EXCEPTION
            WHEN SQLSTATE 'IB001' THEN NULL;
        END;
    END LOOP;
END $$;

-- Returns why a message has to wait, or NULL.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_blocker(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, place bigint)
RETURNS text
LANGUAGE sql AS $$
SELECT CASE
    WHEN (instance).state = 'OPEN' AND @extschema@._inbox_first_in_line(declared, (instance).id) < place
        THEN 'waits for an earlier message of its context'
END $$;

-- Returns the first message in line, if it waits.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_releasable(declared @extschema@.sequence_type, instance bigint)
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    first   record;
    waiting record;
BEGIN
    SELECT m.id, m.state INTO first
    FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance ORDER BY m.state, m.position LIMIT 1;
    IF first.state = 'WAITING' THEN     -- it sorts last, so all messages wait
        RETURN ARRAY[first.id];
    END IF;
    SELECT m.id, m.position INTO waiting
    FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'WAITING'
    ORDER BY m.position LIMIT 1;
    IF NOT FOUND OR @extschema@._inbox_first_in_line(declared, instance) < waiting.position THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY[waiting.id];
END $$;

-- An instance is complete when its line is empty.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_is_complete(declared @extschema@.sequence_type, instance bigint)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN @extschema@._inbox_first_in_line(declared, instance) IS NULL
        AND NOT @extschema@._inbox_stores(instance, 'INCOMING');
END $$;

-- A complete instance has no claims to keep. It stays for a while, because somebody may have just asked for its id.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_retention() RETURNS interval
LANGUAGE sql IMMUTABLE RETURN interval '1 hour';

CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_waits_for(declared @extschema@.sequence_type, instance bigint)
RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    first bigint := @extschema@._inbox_first_in_line(declared, instance);
BEGIN
    RETURN (
        SELECT ARRAY['message ' || m.id] FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance AND m.state IN ('WAITING', 'READY', 'FAILED') AND m.position = first
        LIMIT 1);
END $$;

-- When an operator closes an instance, its messages hold nothing back any more.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_dissolve_line(instance bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE @extschema@.sequenced_message m SET position = NULL WHERE m.sequence_instance_id = instance;
END $$;

-- inbox_receive() returns no instance for a context without a line. A caller who passes that NULL on to inbox_fail()
-- stores a plain message, for which no successor waits.
CREATE OR REPLACE FUNCTION @extschema@._inbox_warn_of_missing_context(type text, key text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    declared @extschema@.sequence_type := @extschema@._inbox_declaration(@extschema@._inbox_sequence_of(type));
BEGIN
    IF declared.ordering IS NOT DISTINCT FROM 'arrival' AND NOT @extschema@._inbox_is_claimed(NULL, type, key) THEN
        RAISE WARNING USING
            MESSAGE = format('message "%s" is stored without a context', @extschema@._inbox_shorten(key)),
            DETAIL = format('No message of sequence "%s" waits for it.', @extschema@._inbox_shorten(declared.name)),
            HINT = format('If it has a context, pass inbox_sequence(%L, context_id).',
                @extschema@._inbox_shorten(declared.name));
    END IF;
END $$;

-- Plans a batch: a context without a line is processed or starts one, and the others are appended to theirs.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_plan(
    declared @extschema@.sequence_type, instances bigint[], ns integer[], will_process boolean)
RETURNS TABLE (n integer, state text, place bigint)
LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY
        SELECT u.n, 'PROCESSED', NULL::bigint FROM unnest(ns) AS u (n) WHERE will_process AND instances[u.n] IS NULL;
    IF array_remove(instances, NULL) = '{}' THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT p.n, CASE p.place WHEN 1 THEN 'READY' ELSE 'WAITING' END, p.place
        FROM (
            SELECT unnest(c.ns) AS n, line.last + generate_subscripts(c.ns, 1) AS place
            FROM @extschema@._inbox_by_instance(instances, ns) AS c
            CROSS JOIN LATERAL (
                SELECT CASE
                    WHEN count(*) = 0 THEN CASE WHEN NOT will_process THEN 0 END  -- nothing waits without one of these
                    WHEN count(*) < 20 AND bool_and(m.state <> 'INCOMING') AND bool_or(m.holds_back)
                    THEN greatest(max(m.position), (
                        -- WAITING sorts last. Each further index condition would be tested for a whole page of entries.
                        SELECT CASE o.state WHEN 'WAITING' THEN o.position END FROM @extschema@.sequenced_message o
                        WHERE o.sequence_instance_id = c.instance AND (o.position > 0) IS TRUE
                        ORDER BY o.state DESC, o.position DESC LIMIT 1))
                END AS last
                FROM (
                    SELECT o.state, o.position, o.position > 0
                        AND (declared.on_failure = 'block' OR o.next_attempt_at IS NOT NULL) AS holds_back
                    FROM @extschema@.sequenced_message o
                    -- Also FAILED and INCOMING.
                    WHERE o.sequence_instance_id = c.instance AND o.state <= 'READY' LIMIT 20) AS m
                OFFSET 0) AS line
            WHERE line.last IS NOT NULL) AS p;
END $$;
