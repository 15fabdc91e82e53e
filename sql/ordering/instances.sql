-- Sequence instances: finding, locking and ending them.

-- Raises 23503, or 22004 for a NULL.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_no_instance(instance bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_check_text('sequence_instance_id', instance::text, 20);
    RAISE foreign_key_violation USING
        MESSAGE = format('sequence instance %s does not exist', instance),
        DETAIL = 'Its retention is over, or there was never one of this id.',
        HINT = 'Call inbox_sequence() again and use the id that it returns.';
END $$;

-- Locks an instance until the transaction ends. The UPDATE changes nothing, but a REPEATABLE READ transaction with an
-- older snapshot gets 40001 because of it. A row lock alone would let that transaction decide on old data. Returns NULL
-- if the instance does not exist.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_instance(instance bigint) RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    locked @extschema@.sequence_instance;
BEGIN
    UPDATE @extschema@.sequence_instance i SET state = i.state
    WHERE i.id = instance
    RETURNING i.* INTO locked;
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

-- Locks the instance that a stored message belongs to. Returns NULL for a plain consumer's message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_instance_of(message bigint) RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    instance @extschema@.sequence_instance;
    current  bigint;
BEGIN
    PERFORM @extschema@._inbox_check_text('message_id', message::text, 20);
    LOOP
        SELECT m.sequence_instance_id INTO current FROM @extschema@.sequenced_message m WHERE m.id = message;
        EXIT WHEN current IS NOT DISTINCT FROM instance.id;     -- it has not moved while this waited for the lock
        instance := @extschema@._inbox_lock_instance(current);
    END LOOP;
    RETURN instance;
END $$;

-- Locks the instance of a context, and creates it if there is none.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_context(
    sequence text, ordering text, context text)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    expiry         timestamptz;
    first_position bigint := CASE ordering WHEN 'position' THEN 1 END;
    instance       @extschema@.sequence_instance;
BEGIN
    LOOP
        UPDATE @extschema@.sequence_instance i SET state = i.state
        WHERE i.name = sequence AND i.context_id = context
        RETURNING i.* INTO instance;
        EXIT WHEN FOUND;
        SELECT CASE WHEN @extschema@._inbox_is_stream(s.ordering, s.required_types) THEN 'infinity' ELSE clock_timestamp() + s.retention END INTO expiry
        FROM @extschema@.sequence_type s WHERE s.name = sequence;
        -- Another transaction may be creating it, too. A named conflict key would raise 23505 during REINDEX CONCURRENTLY,
        -- because the new index has the key, too.
        INSERT INTO @extschema@.sequence_instance AS i (name, context_id, retain_until, next_position)
        VALUES (sequence, context, expiry, first_position)
        ON CONFLICT DO NOTHING
        RETURNING i.* INTO instance;
        EXIT WHEN FOUND;
    END LOOP;
    RETURN instance;
END $$;

-- Opens a complete instance again, because one of its messages has to wait. It gets a whole retention for that.
CREATE OR REPLACE FUNCTION @extschema@._inbox_reopen(instance @extschema@.sequence_instance) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    expiry timestamptz;
BEGIN
    SELECT CASE WHEN @extschema@._inbox_is_stream(s.ordering, s.required_types) THEN 'infinity' ELSE clock_timestamp() + s.retention END INTO expiry
    FROM @extschema@.sequence_type s WHERE s.name = instance.name;
    UPDATE @extschema@.sequence_instance i
    SET state = 'OPEN', closed_at = NULL, closed_by_operator = false, retain_until = greatest(i.retain_until, expiry)
    WHERE i.id = instance.id AND i.state <> 'OPEN';
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_undeclared(kind text, name text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE undefined_object USING
        MESSAGE = format('%s "%s" is not declared', kind, @extschema@._inbox_shorten(name)),
        HINT = 'Declare its sequence with inbox_declare_sequence().';
END $$;
