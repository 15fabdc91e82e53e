-- Counts how often a consumer group has begun to read a partition at the same record. A record that crashes its process
-- leaves no other trace, because its transaction rolls back. A reader is one run of a Kafka loop. Each counts once, so
-- a repeated call, or a partition that returns to the same process, adds no start.

CREATE TABLE IF NOT EXISTS @extschema@._inbox_start (
    consumer   text COLLATE "C" NOT NULL,
    topic      text COLLATE "C" NOT NULL,
    partition  integer NOT NULL,
    group_id   text COLLATE "C" NOT NULL,
    record_key text COLLATE "C" NOT NULL,
    readers    text[] COLLATE "C" NOT NULL,
    started_at timestamptz NOT NULL,
    PRIMARY KEY (consumer, topic, partition, group_id, record_key)
);
CREATE INDEX IF NOT EXISTS _inbox_start_by_age ON @extschema@._inbox_start (started_at);
COMMENT ON COLUMN @extschema@._inbox_start.consumer IS 'a plain consumer or a sequence';
COMMENT ON COLUMN @extschema@._inbox_start.topic IS 'the topic';
COMMENT ON COLUMN @extschema@._inbox_start.partition IS 'its partition';
COMMENT ON COLUMN @extschema@._inbox_start.group_id IS 'the first 200 characters of the consumer group''s name';
COMMENT ON COLUMN @extschema@._inbox_start.record_key IS
    'the offset and the timestamp, which tells the record from one in another topic of this name';
COMMENT ON COLUMN @extschema@._inbox_start.readers IS 'the first three readers that have begun at the record';
COMMENT ON COLUMN @extschema@._inbox_start.started_at IS 'when the last reader began';
COMMENT ON INDEX @extschema@._inbox_start_by_age IS 'finds the starts that expire first';

-- Counts a start, and returns the number of readers at its record. A partition keeps its last four records, because one
-- process can read topics of the same name from several clusters. Locks the record's row.
CREATE OR REPLACE FUNCTION @extschema@._inbox_count_start(start @extschema@._inbox_start) RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    starts integer;
BEGIN
    INSERT INTO @extschema@._inbox_start AS s VALUES (start.*)
    ON CONFLICT (consumer, topic, partition, group_id, record_key) DO UPDATE SET started_at = excluded.started_at,
        readers = CASE WHEN s.readers @> excluded.readers THEN s.readers ELSE (s.readers || excluded.readers)[:3] END
    RETURNING cardinality(s.readers) INTO starts;
    DELETE FROM @extschema@._inbox_start s
    WHERE s.consumer = start.consumer AND s.topic = start.topic AND s.partition = start.partition
      AND s.group_id = start.group_id AND s.record_key = ANY (ARRAY(
        SELECT o.record_key FROM @extschema@._inbox_start o
        WHERE o.consumer = start.consumer AND o.topic = start.topic AND o.partition = start.partition
          AND o.group_id = start.group_id
        ORDER BY o.started_at DESC OFFSET 4 FOR UPDATE SKIP LOCKED));
    RETURN starts;
END $$;

-- Deletes up to batch_size starts after a month, which is longer than the pause between two runs of a crashing job.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_starts(batch_size integer) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    since timestamptz := clock_timestamp() - interval '32 days';
BEGIN
    DELETE FROM @extschema@._inbox_start s WHERE s.started_at = ANY (ARRAY(
        SELECT o.started_at FROM @extschema@._inbox_start o WHERE o.started_at < since
        ORDER BY o.started_at LIMIT batch_size FOR UPDATE SKIP LOCKED));
END $$;
