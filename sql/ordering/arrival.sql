-- Ordering by arrival. dispatch.sql lists the questions that an ordering answers.
--
-- The stored messages of a context form a line, and "position" is the place in it. Only a context with a line has an
-- open instance, so a message that need not wait writes nothing but its claim.

-- Returns the first place in line, or NULL if no message holds back others. With on_failure => 'skip', dead letters do
-- not. There is one query for each state, because then each one reads a single entry of an index.
CREATE OR REPLACE FUNCTION @extschema@._inbox_first_in_line(declared @extschema@.sequence_type, line bigint)
RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN least(
        CASE declared.on_failure
            WHEN 'skip' THEN (
                SELECT r.position FROM @extschema@._inbox_retries r WHERE r.instance = line ORDER BY 1 LIMIT 1)
            ELSE (SELECT m.position FROM @extschema@.sequenced_message m
                  WHERE m.sequence_instance_id = line AND m.state = 'FAILED' ORDER BY 1 LIMIT 1)
        END,
        (SELECT m.position FROM @extschema@.sequenced_message m
         WHERE m.sequence_instance_id = line AND m.state = 'READY' ORDER BY 1 LIMIT 1),
        (SELECT m.position FROM @extschema@.sequenced_message m
         WHERE m.sequence_instance_id = line AND m.state = 'WAITING' ORDER BY 1 LIMIT 1));
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_end_of_line(instance bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT 1 + greatest(0, l.last_failed, l.last_ready, l.last_waiting) FROM @extschema@._inbox_line l
        WHERE l.id = instance);
END $$;

-- Locks the line of a context if there is one, unless the caller has, and claims a message. Then looks again, because
-- the claim may have waited: whether the message "is_stored", and whether the context has a "new_line".
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_claim(
    declared @extschema@.sequence_type, INOUT instance @extschema@.sequence_instance, context text, type text, key text,
    OUT is_claimed boolean, OUT is_stored boolean, OUT new_line boolean)
LANGUAGE plpgsql AS $$
BEGIN
    IF instance.id IS NULL AND current_setting('transaction_isolation') = 'read committed' THEN
        UPDATE @extschema@.sequence_instance i SET state = i.state
        WHERE i.name = declared.name AND i.context_id = context AND (i.state = 'OPEN' OR (
            SELECT true FROM @extschema@._inbox_incoming m WHERE m.instance = i.id LIMIT 1)) IS TRUE
        RETURNING i.* INTO instance;
    ELSIF instance.id IS NULL THEN
        -- Creating the instance raises 40001 if a failure has created it after this transaction's snapshot.
        instance := @extschema@._inbox_lock_context(declared, context);
    END IF;
    is_claimed := @extschema@._inbox_insert_claim(declared, type, key, instance.id, 'stored');
    IF is_claimed THEN
        SELECT EXISTS (SELECT FROM @extschema@.sequenced_message m
            WHERE m.message_type = type AND m.idempotence_id = key),
            instance.id IS NULL AND (
                SELECT i.state = 'OPEN'
                    OR (SELECT true FROM @extschema@._inbox_incoming m WHERE m.instance = i.id LIMIT 1)
                FROM @extschema@.sequence_instance i WHERE i.name = declared.name AND i.context_id = context)
        INTO is_stored, new_line;
    END IF;
END $$;

-- Returns the first message in line, if it waits.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_releasable(declared @extschema@.sequence_type, instance bigint)
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    first bigint := @extschema@._inbox_first_if_all_wait(instance);
    place bigint;
BEGIN
    IF first IS NOT NULL THEN
        RETURN ARRAY[first];
    END IF;
    place := @extschema@._inbox_first_in_line(declared, instance);
    RETURN ARRAY(
        SELECT m.id FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance AND m.state = 'WAITING' AND m.position = place);
END $$;

-- An instance is complete when its line is empty.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_is_complete(declared @extschema@.sequence_type, instance bigint)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN @extschema@._inbox_first_in_line(declared, instance) IS NULL
        AND NOT @extschema@._inbox_stores(instance, 'INCOMING');
END $$;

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
        SELECT c.ns[r], CASE WHEN r = 1 AND NOT line.holds_back THEN 'READY' ELSE 'WAITING' END, line.last + r
        FROM @extschema@._inbox_by_instance(instances, ns) AS c
        CROSS JOIN LATERAL (
            SELECT greatest(0, l.last, l.last_failed) AS last, l.last IS NOT NULL OR l.is_blocked AS holds_back
            FROM (
                SELECT greatest(o.last_waiting, o.last_ready) AS last, NULL::bigint AS last_failed, false AS is_blocked
                FROM @extschema@._inbox_line o WHERE o.id = c.instance AND NOT o.has_undecided
                UNION ALL
                SELECT greatest(o.last_waiting, o.last_ready), o.last_failed,
                    CASE declared.on_failure WHEN 'skip' THEN o.has_retry ELSE o.last_failed IS NOT NULL END
                FROM @extschema@._inbox_line o WHERE o.id = c.instance AND NOT o.has_incoming
                LIMIT 1) AS l) AS line
        CROSS JOIN generate_subscripts(c.ns, 1) AS r
        WHERE line.holds_back OR NOT will_process;
END $$;
