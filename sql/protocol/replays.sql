-- Stops a Kafka loop at a record that its consumer has read before, and whose id it has forgotten since. That is so if
--
--   * the record's offset is below that of an expired note (offsets.sql),
--   * its timestamp is before the end of that note's day, because it would otherwise belong to a new topic, and
--   * the inbox does not know its id.
--
-- The age of a record alone says nothing, because a new consumer, a long downtime and a backfill all bring old records.
-- A loop learns two limits for each partition when it begins to read, and asks only about the records below both.

-- Checks that the other arrays have one element for each record, unless they are NULL.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_records(
    records text[], timestamps bigint[], ids text[], contexts text[], types text[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    size integer := cardinality(records);
BEGIN
    PERFORM @extschema@._inbox_check_text('records', size::text, 20);
    PERFORM @extschema@._inbox_check_parallel('records', records, size);
    PERFORM @extschema@._inbox_check_parallel('timestamps', timestamps, size);
    PERFORM @extschema@._inbox_check_parallel('ids', ids, size);
    PERFORM @extschema@._inbox_check_parallel('contexts', contexts, size);
    PERFORM @extschema@._inbox_check_parallel('types', types, size);
END $$;

-- Locks the starts, sorted by record.
CREATE OR REPLACE FUNCTION @extschema@.inbox_start_reading(
    consumer text, group_id text, reader text, records text[], timestamps bigint[])
RETURNS TABLE (record text, starts integer, check_below bigint, check_before bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer text COLLATE "default" := inbox_start_reading.consumer;
    records  text[] COLLATE "default" := inbox_start_reading.records;
    counts   integer[] := '{}';
    start    @extschema@._inbox_start;
    place    bigint;
    since    timestamptz;
    i        integer;
BEGIN
    PERFORM @extschema@._inbox_check_consumer(consumer);
    PERFORM @extschema@._inbox_check_text('reader', reader COLLATE "default", 100);
    PERFORM @extschema@._inbox_check_records(records, timestamps, NULL, NULL, NULL);
    start.consumer := consumer;
    start.group_id := left(coalesce(group_id, ''), 200);
    start.readers := ARRAY[reader];
    FOR i IN SELECT n FROM generate_subscripts(records, 1) AS n ORDER BY records[n] COLLATE "C" LOOP
        SELECT s.* INTO start.topic, start.partition, place FROM @extschema@._inbox_split_record(records[i]) AS s;
        start.record_key := format('%s %s', place, coalesce(timestamps[i], 0));
        start.started_at := clock_timestamp();
        counts[i] := @extschema@._inbox_count_start(start);
    END LOOP;

    -- The limits include the notes that expire within half a retention, because the loop keeps them while it reads.
    since := clock_timestamp()
        - least(@extschema@._inbox_id_retention(consumer), @extschema@._inbox_ring_retention()) / 2;
    FOR i IN SELECT generate_subscripts(records, 1) LOOP
        record := records[i];
        starts := counts[i];
        SELECT s.topic, s.partition INTO start.topic, start.partition FROM @extschema@._inbox_split_record(record) AS s;
        SELECT coalesce(max(n.next_offset), 0), coalesce(ceil(extract(epoch FROM max(n.sent_before)) * 1000), 0)
        INTO check_below, check_before FROM @extschema@.inbox_offset_note n
        WHERE n.consumer = consumer AND n.topic = start.topic AND n.partition = start.partition
          AND (n.is_expired OR n.first_noted_at < since);
        RETURN NEXT;
    END LOOP;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_start_reading IS
    'counts a start at the first record of each partition, and returns which records inbox_check_replay() must see';

-- Whether a consumer has a message, or remembers its id. Expects the declarations to be locked, and takes the gate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_knows(
    declared @extschema@.sequence_type, consumer text, key text, context text, label text)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    message @extschema@.sequenced_message :=
        @extschema@._inbox_delivery(declared, consumer, key, context, label, NULL, NULL, NULL);
    names   text[];
    name    text;
BEGIN
    message.message_type := @extschema@._inbox_own_type(declared, context, message);
    -- If its context is optional, the message may have been claimed without it.
    names := @extschema@._inbox_delivery_names(declared, consumer, context, message) || consumer;
    -- The record comes first: a worker that runs it in between leaves a claim.
    IF (@extschema@._inbox_stored_copy(consumer, names, key, false)).stored IS NOT NULL THEN
        RETURN true;
    END IF;
    FOREACH name IN ARRAY names LOOP
        IF @extschema@._inbox_is_claimed(
            CASE WHEN @extschema@._inbox_is_stream_name(name) THEN declared END, @extschema@._inbox_type_of(name), key)
        THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

-- Whether an expired note covers a record.
--
--     since   notes from before this time have expired, even if nobody has marked them yet
CREATE OR REPLACE FUNCTION @extschema@._inbox_was_read_long_ago(
    name text, record text, millis bigint, since timestamptz)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    parts record := @extschema@._inbox_split_record(record);
BEGIN
    RETURN EXISTS (
        SELECT FROM @extschema@.inbox_offset_note n
        WHERE n.consumer = name AND n.topic = parts.topic AND n.partition = parts.partition
          AND n.next_offset > parts.place AND extract(epoch FROM n.sent_before) * 1000 > coalesce(millis, 0)
          AND (n.is_expired OR n.first_noted_at < since));
END $$;

-- Returns the error with which a loop stops at a forgotten record. It names the offset that was noted last, and not the
-- highest one, which may belong to an earlier topic of this name, and would skip records that have never run.
CREATE OR REPLACE FUNCTION @extschema@._inbox_forgotten_error(name text, record text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    parts record := @extschema@._inbox_split_record(record);
    place bigint := (
        SELECT n.next_offset FROM @extschema@.inbox_offset_note n
        WHERE n.consumer = name AND n.topic = parts.topic AND n.partition = parts.partition
          AND n.next_offset > parts.place
        ORDER BY n.noted_at DESC LIMIT 1);
BEGIN
    RETURN format(
        'consumer "%s" has read the record %s before, and has forgotten its id since, so it could run twice. It is '
        'older than the retention. To go on, reset the group to the offset %s in that partition. To run such records '
        'on purpose, call: SELECT %s.inbox_allow_replay(%L, %L)',
        name, record, place,
        (SELECT c.relnamespace::regnamespace FROM pg_class c WHERE c.oid = '@extschema@.inbox_offset_note'::regclass),
        name, parts.topic);
END $$;

-- A record without a valid id cannot run, so it passes. Locks the declarations against changes, and takes the gate.
CREATE OR REPLACE FUNCTION @extschema@.inbox_check_replay(
    consumer text, records text[], timestamps bigint[], ids text[], contexts text[], types text[])
RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer   text COLLATE "default" := inbox_check_replay.consumer;
    records    text[] COLLATE "default" := inbox_check_replay.records;
    ids        text[] COLLATE "default" := inbox_check_replay.ids;
    contexts   text[] COLLATE "default" := inbox_check_replay.contexts;
    types      text[] COLLATE "default" := inbox_check_replay.types;
    declared   @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    since      timestamptz := clock_timestamp() - @extschema@._inbox_id_retention(consumer);
    ring_since timestamptz := clock_timestamp() - @extschema@._inbox_ring_retention();
BEGIN
    PERFORM @extschema@._inbox_check_text('ids', cardinality(ids)::text, 20);
    PERFORM @extschema@._inbox_check_records(records, timestamps, ids, contexts, types);
    FOR i IN 1 .. cardinality(records) LOOP
        CONTINUE WHEN @extschema@._inbox_is_valid_key(consumer, ids[i]) IS NOT TRUE;
        CONTINUE WHEN NOT @extschema@._inbox_was_read_long_ago(
            consumer, records[i], timestamps[i], CASE WHEN contexts[i] IS NULL THEN ring_since ELSE since END);
        IF NOT @extschema@._inbox_knows(declared, consumer, ids[i], contexts[i], types[i]) THEN
            RETURN @extschema@._inbox_forgotten_error(consumer, records[i]);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_check_replay IS
    'returns an error''s text if the consumer has read one of these records before and has forgotten its id, or NULL';

-- Also deletes the notes that have not expired yet, because they could expire during the replay, and the starts,
-- because the loop has stopped at the same record each time. Locks these rows.
CREATE OR REPLACE FUNCTION @extschema@.inbox_allow_replay(consumer text, topic text DEFAULT NULL) RETURNS bigint
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer text COLLATE "default" := inbox_allow_replay.consumer;
    topic    text COLLATE "default" := inbox_allow_replay.topic;
    notes    bigint;
BEGIN
    PERFORM @extschema@._inbox_check_consumer(consumer);
    DELETE FROM @extschema@._inbox_start s WHERE s.consumer = consumer AND (topic IS NULL OR s.topic = topic);
    DELETE FROM @extschema@.inbox_offset_note n WHERE n.consumer = consumer AND (topic IS NULL OR n.topic = topic);
    GET DIAGNOSTICS notes = ROW_COUNT;
    RETURN notes;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_allow_replay IS
    'forgets how far a consumer has read a topic, or all topics, so that forgotten records run again; counts the notes';
