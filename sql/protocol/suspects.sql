-- Any message whose lease has expired is a suspect: it may have crashed its consumer, so it is delivered alone. If that
-- second lease expires too, the message counts as failed.
--
-- A client starts nothing else in its process while it runs a suspect, so polls alternate between suspects and the
-- other due messages. The first suspect is returned at once. Each later one yields: polls return the other messages
-- until none is left, but at most for as long as the previous suspect has held them up. Thus neither side starves,
-- however slow the handlers or long the backlog. Two columns of sequenced_message hold this state:
--
--     yields_since   yields_until   the suspect
--     ------------   ------------   ---------------------------------------------------------
--     NULL           NULL           does not yield
--     set            NULL           will yield, because a poll has leased a suspect at that time
--     set            set            has been yielding since a poll first came to it
--
-- All functions expect the caller to have called _inbox_lock_declarations().

-- Locks the oldest suspect and returns its id, or NULL. A suspect whose lease has expired again is recorded as a crash
-- and passed over, up to 100 times per call.
--
--     since   the expiry time of the oldest lease, where the search starts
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

-- Whether the other due messages go before a suspect.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_yielding(suspect bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    RETURN EXISTS (
        SELECT FROM @extschema@.sequenced_message m
        WHERE m.id = suspect AND now BETWEEN m.yields_since AND coalesce(m.yields_until, 'infinity'));
END $$;

-- Notes that a poll has returned other messages instead of a suspect. The first such poll sets yields_until: the other
-- messages get as much time as the previous suspect has held them up, at most one lease. They get at least a hundredth
-- of the lease (0.3 s by default), so that a small backlog is finished before the next suspect. Expects the suspect's
-- row to be locked.
--
--     has_more   whether the poll was full. Any shorter poll ends the yielding, because an empty one is rare under
--                steady traffic
CREATE OR REPLACE FUNCTION @extschema@._inbox_note_yield(suspect bigint, lease interval, has_more boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now   timestamptz := clock_timestamp();
    until timestamptz;
BEGIN
    IF has_more THEN
        SELECT now + least(lease, greatest(lease / 100, now - m.yields_since)) INTO until
        FROM @extschema@.sequenced_message m WHERE m.id = suspect;
        UPDATE @extschema@.sequenced_message m SET yields_until = until WHERE m.id = suspect AND m.yields_until IS NULL;
    ELSE
        UPDATE @extschema@.sequenced_message m SET yields_since = NULL, yields_until = NULL WHERE m.id = suspect;
    END IF;
END $$;

-- Leases a suspect. Marks it and the next suspects to yield when a poll next finds them. Marking just one successor
-- would not do, because concurrent polls each lock a different suspect. Expects the suspect to be locked, and locks the
-- others with their instances.
--
--     since   as in _inbox_lock_suspect()
CREATE OR REPLACE FUNCTION @extschema@._inbox_lease_suspect(
    declared @extschema@.sequence_type, consumer text, types text[], contexts text[], suspect bigint, lease interval,
    since timestamptz)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now      timestamptz := clock_timestamp();
    until    timestamptz := now + lease;
    suspects bigint[] := suspect
        || (@extschema@._inbox_lock_heads(declared, consumer, types, contexts, '{LEASED}', 10, since)).heads;
BEGIN
    UPDATE @extschema@.sequenced_message m SET yields_since = now, yields_until = NULL,
        leased_until = CASE m.id WHEN suspect THEN until ELSE m.leased_until END,
        leased_alone = m.leased_alone OR m.id = suspect
    WHERE m.id = ANY (suspects);
END $$;
