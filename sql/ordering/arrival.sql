-- Ordering by arrival. The code that all orderings share calls these functions, mostly through dispatch.sql.
--
-- The stored messages of a context form a line, and the column position has each message's place in it. A message's row
-- in sequenced_message is its record. Only a context with a line has an open instance, so a message that need not wait
-- writes nothing but its claim.

-- Finds the first message of a line that later ones must wait for. With on_failure => 'skip', they do not wait for dead
-- letters. `line` is the id of the instance.
--
--     id           the id of its record
--     place        its place, or NULL if there is no such message
--     releasable   the same id in an array if the message is WAITING, and otherwise NULL
CREATE OR REPLACE FUNCTION @extschema@._inbox_first_in_line(
    declared @extschema@.sequence_type, line bigint, OUT id bigint, OUT place bigint, OUT releasable bigint[])
LANGUAGE plpgsql AS $$
BEGIN
    -- After a take, usually all remaining messages are WAITING. One index search shows that: WAITING sorts last of all
    -- states, so if the first row is WAITING, all are.
    SELECT m.id, m.position, CASE m.state WHEN 'WAITING' THEN ARRAY[m.id] END INTO id, place, releasable
    FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = line ORDER BY m.state, m.position LIMIT 1;
    IF NOT FOUND OR releasable IS NOT NULL THEN
        RETURN;
    END IF;
    -- Otherwise each state has its own search, which reads a single entry of an index.
    SELECT f.* INTO id, place, releasable
    FROM (
        (SELECT r.id, r.position, NULL FROM @extschema@._inbox_retries r
         WHERE r.instance = line AND declared.on_failure = 'skip' ORDER BY 2 LIMIT 1)
        UNION ALL
        SELECT m.* FROM unnest(ARRAY['READY', 'WAITING', CASE declared.on_failure WHEN 'block' THEN 'FAILED' END]) AS s
        CROSS JOIN LATERAL (
            SELECT o.id, o.position, CASE s WHEN 'WAITING' THEN ARRAY[o.id] END FROM @extschema@.sequenced_message o
            WHERE o.sequence_instance_id = line AND o.state = s ORDER BY 2 LIMIT 1) AS m) AS f
    ORDER BY 2 LIMIT 1;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_end_of_line(instance bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT 1 + greatest(0, l.last_failed, l.last_ready, l.last_waiting) FROM @extschema@._inbox_line l
        WHERE l.id = instance);
END $$;

-- Finds the messages next to a place in a line. Dead letters do not count.
--
--     ahead    the record directly before it, or NULL
--     behind   the record directly after it, or NULL
CREATE OR REPLACE FUNCTION @extschema@._inbox_neighbours(line bigint, place bigint, OUT ahead bigint, OUT behind bigint)
LANGUAGE plpgsql AS $$
BEGIN
    SELECT (array_agg(n.id ORDER BY n.position DESC) FILTER (WHERE n.position < place))[1],
        (array_agg(n.id ORDER BY n.position) FILTER (WHERE n.position > place))[1]
    INTO ahead, behind
    FROM (
        SELECT r.id, r.position FROM @extschema@._inbox_retries r WHERE r.instance = line
        UNION ALL
        SELECT m.* FROM unnest('{READY,WAITING}'::text[]) AS s CROSS JOIN LATERAL (
            (SELECT o.id, o.position FROM @extschema@.sequenced_message o
             WHERE o.sequence_instance_id = line AND o.state = s AND o.position < place ORDER BY 2 DESC LIMIT 1)
            UNION ALL
            (SELECT o.id, o.position FROM @extschema@.sequenced_message o
             WHERE o.sequence_instance_id = line AND o.state = s AND o.position > place ORDER BY 2 LIMIT 1)) AS m) AS n;
END $$;

-- Whether an operator has retried a stored message, and that message has arrived after another one. `arrival` is the
-- other message's coalesce(arrival_id, id), which grows in the order of arrival.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_later_retry(stored bigint, arrival bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM @extschema@.sequenced_message m
        WHERE m.id = stored AND m.forgiven_attempts > 0 AND coalesce(m.arrival_id, m.id) > arrival);
END $$;

-- Moves the dead letters of a line to its end, and sorts them by arrival, together with the messages at the end that an
-- operator has already retried. None of these is READY afterwards. Expects the instance to be locked, and locks the
-- records.
CREATE OR REPLACE FUNCTION @extschema@._inbox_sort_dead_letters(line bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    first_place bigint := @extschema@._inbox_end_of_line(line);
    last_other  bigint;
    sorted      bigint[];
BEGIN
    SELECT coalesce(max(m.position), 0) INTO last_other FROM @extschema@.sequenced_message m
    WHERE m.sequence_instance_id = line AND m.forgiven_attempts = 0
      AND (m.state IN ('READY', 'WAITING') OR m.next_attempt_at IS NOT NULL);
    sorted := ARRAY(
        SELECT m.id FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = line AND m.state <> 'SKIPPED' AND m.position IS NOT NULL
          AND (m.position > last_other OR @extschema@._inbox_is_dead(m.state, m.next_attempt_at))
        ORDER BY coalesce(m.arrival_id, m.id));
    FOR i IN 1 .. cardinality(sorted) LOOP
        UPDATE @extschema@.sequenced_message m SET position = first_place + i - 1,
            state = CASE m.state WHEN 'READY' THEN 'WAITING' ELSE m.state END,
            next_attempt_at = CASE m.state WHEN 'FAILED' THEN m.next_attempt_at END
        WHERE m.id = sorted[i];
    END LOOP;
END $$;

-- Returns the place for a dead letter that an operator retries in a sequence with on_failure => 'skip'. The line has
-- gone on without it, so it goes to the end, but ahead of other retried dead letters that have arrived after it. If no
-- place is free there, all dead letters of the line get new places at once, so that retrying the others needs no
-- further sorting. Expects the instance to be locked, and locks records.
CREATE OR REPLACE FUNCTION @extschema@._inbox_rejoin_line(dead @extschema@.sequenced_message) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    line        bigint := dead.sequence_instance_id;
    arrival     bigint := coalesce(dead.arrival_id, dead.id);
    end_of_line bigint := @extschema@._inbox_end_of_line(line);
    around      record := @extschema@._inbox_neighbours(line, dead.position);
BEGIN
    IF dead.position IS NULL THEN     -- closing its instance has removed its place
        RETURN end_of_line;
    ELSIF NOT @extschema@._inbox_is_later_retry(around.ahead, arrival)
        AND (around.behind IS NULL OR @extschema@._inbox_is_later_retry(around.behind, arrival))
    THEN
        -- The dead letter's old place is still right. If that makes it the first in line, the READY message behind it
        -- has to wait again.
        UPDATE @extschema@.sequenced_message m SET state = 'WAITING', next_attempt_at = NULL
        WHERE m.id = around.behind AND (m.state = 'READY' AND around.ahead IS NULL) IS TRUE;
        RETURN dead.position;
    ELSIF NOT @extschema@._inbox_is_later_retry((@extschema@._inbox_neighbours(line, end_of_line)).ahead, arrival) THEN
        RETURN end_of_line;
    END IF;
    PERFORM @extschema@._inbox_sort_dead_letters(line);
    RETURN (SELECT m.position FROM @extschema@.sequenced_message m WHERE m.id = dead.id);
END $$;

-- Whether a context has a line that a new message must join. A closed instance can have one, too:
--
--     1. A handler takes the last message of a line, and closes the instance.
--     2. A put finds the instance locked, stores an INCOMING message, and commits.
--     3. The handler commits without having seen it. Now only that message shows that others must wait.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_line(declared @extschema@.sequence_type, context text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT l.state = 'OPEN' OR l.has_incoming FROM @extschema@._inbox_line l
        WHERE l.name = declared.name AND l.context_id = context) IS TRUE;
END $$;

-- Locks and returns the instance of a context that has a line. Otherwise, returns NULL.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_line(declared @extschema@.sequence_type, context text)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    instance @extschema@.sequence_instance;
BEGIN
    IF @extschema@._inbox_keeps_snapshot() THEN
        -- Creating the instance raises 40001 if a failure has created it after this transaction's snapshot.
        RETURN @extschema@._inbox_lock_context(declared, context);
    END IF;
    UPDATE @extschema@.sequence_instance i SET state = i.state
    WHERE i.name = declared.name AND i.context_id = context AND (i.state = 'OPEN' OR (
        SELECT true FROM @extschema@._inbox_incoming m WHERE m.instance = i.id LIMIT 1)) IS TRUE
    RETURNING i.* INTO instance;
    RETURN instance;
END $$;

-- An instance is complete when its line is empty.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_is_complete(declared @extschema@.sequence_type, instance bigint)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (@extschema@._inbox_first_in_line(declared, instance)).place IS NULL
        AND NOT @extschema@._inbox_stores(instance, 'INCOMING');
END $$;

-- Does _inbox_plan_batch() for arrival ordering. If a context has no line, its messages are processed now, or start a
-- line if they are put. If it has one, they are appended to it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_plan(
    declared @extschema@.sequence_type, instances bigint[], ns integer[], will_process boolean, are_incoming boolean)
RETURNS TABLE (n integer, state text, place bigint)
LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY
        SELECT u.n, 'PROCESSED', NULL::bigint FROM unnest(ns) AS u (n) WHERE will_process AND instances[u.n] IS NULL;
    IF array_remove(instances, NULL) = '{}' THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT p.n, CASE WHEN p.rank = 1 AND NOT p.holds_back THEN 'READY' ELSE 'WAITING' END, p.last + p.rank
        FROM (
            SELECT unnest(c.ns) AS n, generate_subscripts(c.ns, 1) AS rank, greatest(0, l.last, l.last_failed) AS last,
                l.last IS NOT NULL OR l.is_blocked AS holds_back
            FROM @extschema@._inbox_by_instance(instances, ns) AS c
            CROSS JOIN LATERAL (
                -- The usual line has no failure and at most one READY message. The state order shows that with one
                -- search, and the last WAITING message with another: FAILED < INCOMING < READY < SKIPPED < WAITING.
                SELECT greatest(max(m.position), (
                    SELECT CASE o.state WHEN 'WAITING' THEN o.position END FROM @extschema@.sequenced_message o
                    WHERE o.sequence_instance_id = c.instance ORDER BY o.state DESC, o.position DESC LIMIT 1)),
                    NULL, false
                FROM (
                    SELECT o.state, o.position FROM @extschema@.sequenced_message o
                    WHERE o.sequence_instance_id = c.instance AND o.state <= 'READY' LIMIT 2) AS m
                HAVING count(*) < 2 AND bool_and(m.state = 'READY') IS NOT FALSE
                UNION ALL
                SELECT greatest(o.last_waiting, o.last_ready), o.last_failed,
                    CASE declared.on_failure     -- a failure holds others back only if it has a place
                        WHEN 'skip' THEN (
                            SELECT r.position FROM @extschema@._inbox_retries r WHERE r.instance = o.id
                            ORDER BY 1 LIMIT 1)
                        ELSE o.last_failed
                    END IS NOT NULL
                FROM @extschema@._inbox_line o WHERE o.id = c.instance AND (are_incoming OR NOT o.has_incoming)
                LIMIT 1) AS l (last, last_failed, is_blocked)) AS p
        WHERE p.holds_back OR NOT will_process;
END $$;
