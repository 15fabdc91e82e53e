-- Notes of how far each consumer has read each partition. They outlive the claims, so that a Kafka loop can tell a
-- record that it has processed and forgotten from one that is only old. replays.sql draws that conclusion.
--
-- A note covers a period, normally a day, in which its offset only grows. It expires when its period began more than a
-- retention ago, because the first of its ids may then be gone. It stays until a later expired note covers all of its
-- records. So a partition keeps one note for each period of the retention, and one expired note. It keeps more if its
-- offsets have gone back, as after a rewind, or if the topic was created again.
--
-- A note has no consumer group: claims have none either, so a new group would run the same records twice.

CREATE TABLE IF NOT EXISTS @extschema@.inbox_offset_note (
    consumer       text COLLATE "C" NOT NULL,
    topic          text COLLATE "C" NOT NULL,
    partition      integer NOT NULL,
    first_noted_at timestamptz NOT NULL,
    noted_at       timestamptz NOT NULL,
    next_offset    bigint NOT NULL,
    sent_before    timestamptz NOT NULL,
    is_expired     boolean NOT NULL DEFAULT false,
    PRIMARY KEY (consumer, topic, partition, first_noted_at)
);
CREATE INDEX IF NOT EXISTS inbox_offset_note_by_age ON @extschema@.inbox_offset_note (consumer, first_noted_at)
    WHERE NOT is_expired;
COMMENT ON TABLE @extschema@.inbox_offset_note IS
    'How far each consumer has read each partition, in about one row a day; written by inbox_note_offsets()';
COMMENT ON COLUMN @extschema@.inbox_offset_note.consumer IS 'a plain consumer or a sequence';
COMMENT ON COLUMN @extschema@.inbox_offset_note.topic IS 'the topic';
COMMENT ON COLUMN @extschema@.inbox_offset_note.partition IS 'its partition';
COMMENT ON COLUMN @extschema@.inbox_offset_note.first_noted_at IS 'when the period of this note began';
COMMENT ON COLUMN @extschema@.inbox_offset_note.noted_at IS 'when next_offset was noted';
COMMENT ON COLUMN @extschema@.inbox_offset_note.next_offset IS 'the consumer had finished all records before it';
COMMENT ON COLUMN @extschema@.inbox_offset_note.sent_before IS
    'the end of the day of noted_at; a record with a later timestamp belongs to another topic of this name';
COMMENT ON COLUMN @extschema@.inbox_offset_note.is_expired IS
    'it has been older than the retention, so a longer retention does not bring its ids back';
COMMENT ON INDEX @extschema@.inbox_offset_note_by_age IS 'finds the notes that expire first';

-- Splits the name of a record, as the clients write it into the header kafka_record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_split_record(
    record text, OUT topic text, OUT partition integer, OUT place bigint)
LANGUAGE plpgsql AS $$
DECLARE
    parts text[] := regexp_match(record COLLATE "C", '^(.+)-([0-9]{1,9})@([0-9]{1,18})$');
BEGIN
    IF parts IS NULL THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('"%s" is not the name of a record', @extschema@._inbox_shorten(record)),
            'A record is named by its topic, partition and offset.', 'Pass a text such as ''orders-3@17''.');
    END IF;
    PERFORM @extschema@._inbox_check_text('topic', parts[1], 512);
    topic := parts[1];
    partition := parts[2]::integer;
    place := parts[3]::bigint;
END $$;

-- Returns for how long a consumer remembers the ids of its messages with a context.
CREATE OR REPLACE FUNCTION @extschema@._inbox_id_retention(name text) RETURNS interval
LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_variable
DECLARE
    retention interval := (
        SELECT s.retention FROM @extschema@.sequence_type s
        WHERE s.name = name AND NOT @extschema@._inbox_is_stream(s.ordering, s.required_types));
BEGIN
    RETURN least(coalesce(retention, @extschema@._inbox_ring_retention()), '1000 years');
END $$;

-- Returns the period of a consumer's notes. That is a day, but a retention has at least 14 periods, so that a note
-- expires nearly when its ids do, and at most 100, so that the notes stay few.
CREATE OR REPLACE FUNCTION @extschema@._inbox_note_period(name text) RETURNS interval
LANGUAGE plpgsql STABLE AS $$
DECLARE
    seconds numeric := extract(epoch FROM @extschema@._inbox_id_retention(name));
BEGIN
    RETURN make_interval(secs => greatest(least(seconds / 14, 86400), seconds / 100, 60)::double precision);
END $$;

-- Marks a consumer's notes that are older than its retention, and deletes the notes that they cover. Locks these notes,
-- and skips those that another transaction has locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_notes_of(name text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    since timestamptz := clock_timestamp() - @extschema@._inbox_id_retention(name);
    note  @extschema@.inbox_offset_note;
BEGIN
    FOR note IN
        SELECT n.* FROM @extschema@.inbox_offset_note n
        WHERE n.consumer = name AND NOT n.is_expired AND n.first_noted_at < since
        ORDER BY n.first_noted_at FOR UPDATE SKIP LOCKED
    LOOP
        UPDATE @extschema@.inbox_offset_note n SET is_expired = true
        WHERE n.consumer = name AND n.topic = note.topic AND n.partition = note.partition
          AND n.first_noted_at = note.first_noted_at;
        DELETE FROM @extschema@.inbox_offset_note n
        WHERE n.consumer = name AND n.topic = note.topic AND n.partition = note.partition
          AND n.first_noted_at = ANY (ARRAY(
            SELECT o.first_noted_at FROM @extschema@.inbox_offset_note o
            WHERE o.consumer = name AND o.topic = note.topic AND o.partition = note.partition
              AND o.first_noted_at < note.first_noted_at AND o.next_offset <= note.next_offset
              AND o.sent_before <= note.sent_before
            FOR UPDATE SKIP LOCKED));
    END LOOP;
END $$;

-- Does _inbox_expire_notes_of() for all consumers. Housekeeping calls it in each transaction that can delete claims.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_notes() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    name text := '';
BEGIN
    LOOP
        SELECT n.consumer INTO name FROM @extschema@.inbox_offset_note n WHERE n.consumer > name AND NOT n.is_expired
        ORDER BY n.consumer LIMIT 1;
        EXIT WHEN NOT FOUND;
        PERFORM @extschema@._inbox_expire_notes_of(name);
    END LOOP;
END $$;

-- Adds a note. Only offsets that keep going back, or a retention that keeps changing, leave more than 200 in one
-- partition. Those with the lowest offsets then go, because they cover the fewest records.
CREATE OR REPLACE FUNCTION @extschema@._inbox_add_note(note @extschema@.inbox_offset_note) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO @extschema@.inbox_offset_note VALUES (note.*) ON CONFLICT DO NOTHING;
    PERFORM @extschema@._inbox_expire_notes_of(note.consumer);
    DELETE FROM @extschema@.inbox_offset_note n
    WHERE n.consumer = note.consumer AND n.topic = note.topic AND n.partition = note.partition
      AND n.first_noted_at = ANY (ARRAY(
        SELECT o.first_noted_at FROM @extschema@.inbox_offset_note o
        WHERE o.consumer = note.consumer AND o.topic = note.topic AND o.partition = note.partition
        ORDER BY o.next_offset DESC OFFSET 200));
END $$;

-- Each offset continues the highest note of this period that it has reached. One that has gone back begins a note of
-- its own: to lower a note would lose its records, and to drop the offset would lose those of a topic that was created
-- again. Locks the notes, sorted by partition.
CREATE OR REPLACE FUNCTION @extschema@.inbox_note_offsets(consumer text, next_records text[]) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer  text COLLATE "default" := inbox_note_offsets.consumer;
    period    interval;
    day       interval;
    since     timestamptz;
    continued timestamptz;
    note      @extschema@.inbox_offset_note;
BEGIN
    PERFORM @extschema@._inbox_check_consumer(consumer);
    PERFORM @extschema@._inbox_check_text('next_records', cardinality(next_records)::text, 20);
    period := @extschema@._inbox_note_period(consumer);
    day := least(period, '24 hours');
    note.consumer := consumer;
    note.is_expired := false;
    FOR note.topic, note.partition, note.next_offset IN
        SELECT s.* FROM unnest(next_records) AS r (name), @extschema@._inbox_split_record(r.name COLLATE "default") AS s
        WHERE s.place > 0 ORDER BY s.topic COLLATE "C", s.partition
    LOOP
        note.noted_at := clock_timestamp();
        note.first_noted_at := note.noted_at;
        note.sent_before := date_bin(day, note.noted_at, 'epoch') + day;
        since := note.noted_at - period;
        SELECT n.first_noted_at INTO continued FROM @extschema@.inbox_offset_note n
        WHERE n.consumer = consumer AND n.topic = note.topic AND n.partition = note.partition
          AND n.first_noted_at > since AND n.next_offset <= note.next_offset AND n.is_expired IS FALSE
        ORDER BY n.next_offset DESC LIMIT 1 FOR UPDATE;
        IF FOUND THEN
            UPDATE @extschema@.inbox_offset_note n
            SET next_offset = note.next_offset, noted_at = note.noted_at, sent_before = note.sent_before
            WHERE n.consumer = consumer AND n.topic = note.topic AND n.partition = note.partition
              AND n.first_noted_at = continued;
        ELSE
            PERFORM @extschema@._inbox_add_note(note);
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_note_offsets IS
    'notes that a consumer has finished all records of each partition before the given one, such as orders-3@17';
