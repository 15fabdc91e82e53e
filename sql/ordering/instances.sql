-- Finding, locking and reopening sequence instances. An instance is the row in sequence_instance that holds the state
-- of one context in one sequence. Its row lock serializes the messages of that context.

-- Raises the error for an instance that does not exist: 23503, or 22004 if the id is NULL.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_no_instance(instance bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_check_text('sequence_instance_id', instance::text, 20);
    RAISE foreign_key_violation USING
        MESSAGE = format('sequence instance %s does not exist', instance),
        DETAIL = 'Its retention is over, or there was never one of this id.',
        HINT = 'Call inbox_sequence() again and use the id that it returns.';
END $$;

-- Locks an instance until the transaction ends, and returns it, or NULL if there is no such row.
--
-- It locks with an UPDATE that changes nothing, so that a REPEATABLE READ transaction with an older snapshot gets 40001
-- when it locks the instance later. After a mere row lock, that transaction would decide on old data. But each UPDATE
-- leaves a row version that slows down the next call. A local setting therefore remembers the instance that was updated
-- last, and that one is not updated again.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_instance(instance bigint) RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    mark   text := '@extschema@.' || instance;
    locked @extschema@.sequence_instance;
BEGIN
    IF current_setting('inbox.locked_instance', true) = mark THEN
        SELECT i.* INTO locked FROM @extschema@.sequence_instance i WHERE i.id = instance FOR NO KEY UPDATE;
    ELSIF instance IS NOT NULL THEN
        UPDATE @extschema@.sequence_instance i SET state = i.state WHERE i.id = instance RETURNING i.* INTO locked;
        mark := set_config('inbox.locked_instance', mark, true);
    END IF;
    RETURN locked;
END $$;

-- Locks an instance that the caller of a public function has named. It must exist.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_given_instance(instance bigint) RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    locked @extschema@.sequence_instance := @extschema@._inbox_lock_instance(instance);
BEGIN
    IF locked.id IS NULL THEN
        PERFORM @extschema@._inbox_raise_no_instance(instance);
    END IF;
    RETURN locked;
END $$;

-- Returns the retain_until of an instance that is opened now.
CREATE OR REPLACE FUNCTION @extschema@._inbox_instance_expiry(declared @extschema@.sequence_type) RETURNS timestamptz
LANGUAGE sql AS $$
SELECT CASE
    WHEN @extschema@._inbox_is_stream((declared).ordering, (declared).required_types) THEN 'infinity'
        ELSE clock_timestamp() + (declared).retention
END $$;

-- Returns the next_position of a new instance.
CREATE OR REPLACE FUNCTION @extschema@._inbox_first_position(declared @extschema@.sequence_type) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$ SELECT CASE (declared).ordering WHEN 'position' THEN 1 END $$;

-- Creates the instance of a context, which is then locked. Returns NULL if another transaction was faster.
CREATE OR REPLACE FUNCTION @extschema@._inbox_create_instance(declared @extschema@.sequence_type, context text)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    expiry   timestamptz := @extschema@._inbox_instance_expiry(declared);
    first    bigint := @extschema@._inbox_first_position(declared);
    instance @extschema@.sequence_instance;
BEGIN
    -- ON CONFLICT names no key on purpose. With one, the insert could raise 23505 during REINDEX CONCURRENTLY, because
    -- the new index enforces the same key.
    INSERT INTO @extschema@.sequence_instance AS i (name, context_id, retain_until, retained_for, next_position)
    VALUES (declared.name, context, expiry, declared.retention, first)
    ON CONFLICT DO NOTHING
    RETURNING i.* INTO instance;
    RETURN instance;
END $$;

-- Locks the instance of a context, and creates it if there is none.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_context(declared @extschema@.sequence_type, context text)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    instance @extschema@.sequence_instance;
BEGIN
    WHILE instance.id IS NULL LOOP
        UPDATE @extschema@.sequence_instance i SET state = i.state
        WHERE i.name = declared.name AND i.context_id = context
        RETURNING i.* INTO instance;
        IF NOT FOUND THEN
            instance := @extschema@._inbox_create_instance(declared, context);
        END IF;
    END LOOP;
    RETURN instance;
END $$;

-- Locks the instance of a context without waiting for a running handler, and creates it if there is none.
--
--     is_busy   whether another transaction has the lock. The instance is then only kept from being deleted
CREATE OR REPLACE FUNCTION @extschema@._inbox_try_lock_context(
    declared @extschema@.sequence_type, context text, OUT instance @extschema@.sequence_instance, OUT is_busy boolean)
LANGUAGE plpgsql AS $$
BEGIN
    is_busy := false;
    UPDATE @extschema@.sequence_instance i SET state = i.state     -- see _inbox_lock_instance()
    WHERE i.id = (
        SELECT o.id FROM @extschema@.sequence_instance o WHERE o.name = declared.name AND o.context_id = context
        FOR NO KEY UPDATE SKIP LOCKED)
    RETURNING i.* INTO instance;
    IF NOT FOUND THEN
        SELECT i.* INTO instance FROM @extschema@.sequence_instance i
        WHERE i.name = declared.name AND i.context_id = context
        FOR KEY SHARE;
        is_busy := FOUND;
    END IF;
    IF instance.id IS NULL THEN
        instance := @extschema@._inbox_create_instance(declared, context);
    END IF;
    IF instance.id IS NULL THEN
        instance := @extschema@._inbox_lock_context(declared, context);
    END IF;
END $$;

-- Creates the instances that the selected messages of a batch lack, sorted by context. Expects the declarations to be
-- locked. The new rows stay locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_create_instances(
    declared @extschema@.sequence_type, contexts text[], instances bigint[], ns integer[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    expiry  timestamptz := @extschema@._inbox_instance_expiry(declared);
    first   bigint := @extschema@._inbox_first_position(declared);
    missing text[] := ARRAY(
        SELECT DISTINCT contexts[n] COLLATE "C" FROM unnest(ns) AS n WHERE instances[n] IS NULL ORDER BY 1);
BEGIN
    INSERT INTO @extschema@.sequence_instance (name, context_id, retain_until, retained_for, next_position)
    SELECT declared.name, c.context, expiry, declared.retention, first FROM unnest(missing) AS c (context)
    ON CONFLICT DO NOTHING;
END $$;

-- Locks the instance in which a message is already stored, if any. Call this before claiming the message.
--
-- If the message is resent with another context, the caller needs the instances of both contexts. The one with the
-- lower id is locked first, so that two resends cannot deadlock. If the new context has no instance, that is created
-- before either lock: creating an instance locks it, and callers of inbox_sequence() also create it first. An arrival
-- stream at READ COMMITTED needs no instance for the new context.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_old_instance(
    declared @extschema@.sequence_type, context text, type text, key text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    old bigint;
    new bigint;
BEGIN
    SELECT m.sequence_instance_id INTO old
    FROM @extschema@.sequenced_message m
    WHERE m.message_type = type AND m.idempotence_id = key AND m.sequence_instance_id IS NOT NULL;
    IF FOUND THEN
        SELECT i.id INTO new FROM @extschema@.sequence_instance i
        WHERE i.name = declared.name AND i.context_id = context;
        IF new IS NULL AND (declared.ordering <> 'arrival' OR @extschema@._inbox_keeps_snapshot()) THEN
            PERFORM @extschema@._inbox_create_instances(declared, ARRAY[context], NULL, '{1}');
        END IF;
        PERFORM @extschema@._inbox_lock_instance(least(old, new));
        PERFORM @extschema@._inbox_lock_instance(old);
    END IF;
END $$;

-- Whether an instance was "cut off": it has expired or was closed by an operator, instead of becoming complete. It then
-- rejects messages whose predecessors are missing.
CREATE OR REPLACE FUNCTION @extschema@._inbox_was_cut_off(instance @extschema@.sequence_instance) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$ SELECT (instance).state = 'EXPIRED' OR (instance).closed_by_operator $$;

-- Reopens a locked instance, because one of its messages has to wait. The instance's retention starts again, so that
-- the message has that long to get its predecessors.
CREATE OR REPLACE FUNCTION @extschema@._inbox_reopen(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    expiry timestamptz;
BEGIN
    IF instance.state <> 'OPEN' THEN
        -- inbox_resume() can have moved the start of the retention into the future, so keep the later of the two dates.
        -- This repeats the calculation of the view _inbox_retention, because consumers would lack the grant for that
        -- view after a plain restore of an older dump.
        expiry := greatest(@extschema@._inbox_instance_expiry(declared), instance.retain_until
            + (declared.retention - coalesce(instance.retained_for, declared.original_retention, declared.retention)));
        UPDATE @extschema@.sequence_instance i
        SET state = 'OPEN', closed_at = NULL, closed_by_operator = false,
            retain_until = expiry, retained_for = declared.retention
        WHERE i.id = instance.id
        RETURNING i.* INTO instance;
    END IF;
    RETURN instance;
END $$;

-- Closes locked instances that are complete. They are kept for their retention, because their claims are deleted with
-- them. An arrival instance has no claims to keep. It still stays for an hour, because a caller may have just got its
-- id from inbox_sequence().
CREATE OR REPLACE FUNCTION @extschema@._inbox_close_instances(declared @extschema@.sequence_type, instances bigint[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now    timestamptz := clock_timestamp();
    expiry timestamptz := now + CASE declared.ordering WHEN 'arrival' THEN '1 hour' ELSE declared.retention END;
BEGIN
    UPDATE @extschema@.sequence_instance i SET
        state = CASE i.state WHEN 'OPEN' THEN 'CLOSED' ELSE i.state END, closed_at = coalesce(i.closed_at, now),
        retain_until = CASE i.state WHEN 'OPEN' THEN expiry ELSE i.retain_until END,
        retained_for = CASE i.state WHEN 'OPEN' THEN declared.retention ELSE i.retained_for END
    WHERE i.id = ANY (instances);
END $$;

-- Groups the messages with these subscripts by their instances, in the order of the batch.
CREATE OR REPLACE FUNCTION @extschema@._inbox_by_instance(instances bigint[], subscripts integer[])
RETURNS TABLE (instance bigint, ns integer[])
LANGUAGE sql IMMUTABLE AS $$
    SELECT instances[n], array_agg(n ORDER BY n) FROM unnest(subscripts) AS n WHERE instances[n] IS NOT NULL
    GROUP BY 1 $$;
