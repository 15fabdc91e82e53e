-- What pg_dump saves of the extension: all tables with data. It leaves out what can be rebuilt: the filter of sealed
-- claims, the status and cursors of housekeeping, and the starts of Kafka loops.

-- pg_dump calls this as the WHERE condition of each table. It returns true, or makes the dump fail if the table got a
-- new file after the dump's snapshot, and that file may lack rows that the dump needs. pg_dump locks the table of an
-- extension only when it copies it, so nothing keeps TRUNCATE or pg_repack away until then. Housekeeping waits for the
-- snapshots that it can see, but not every standby reports its snapshots.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_dump(dumped regclass) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
DECLARE
    file       oid := pg_relation_filenode(dumped);
    has_rows   boolean;
    claimed_to timestamptz;     -- the time of the newest claim that the snapshot has only in this table
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = dumped AND c.relfilenode <> file) THEN
        RETURN true;
    END IF;
    -- VACUUM FULL keeps all rows visible, and the other ways to write a new file keep none. But pg_repack fills another
    -- table in several transactions, and then takes its file. A snapshot that knows that table sees outdated rows.
    EXECUTE format('SELECT EXISTS (SELECT FROM %s)', dumped) INTO has_rows;
    IF has_rows AND NOT EXISTS (SELECT FROM pg_class c WHERE c.relfilenode = file) THEN
        RETURN true;
    ELSIF dumped::text ~ '[0-9]$' THEN     -- housekeeping truncates these when their claims are packed or have expired
        SELECT t.claimed_to INTO claimed_to
        FROM (
            SELECT 'inbox_packed_' || r.id, r.claimed_to FROM @extschema@.inbox_claim_run r WHERE r.state <> 'REPLACED'
            UNION ALL
            SELECT 'inbox_claim_' || (r.generation + v.ahead) % 3, v.sealed_at
            FROM (SELECT o.* FROM @extschema@.inbox_claim_ring o ORDER BY o.generation DESC LIMIT 1) AS r
            CROSS JOIN LATERAL (
                VALUES (0, now()), (1, CASE WHEN r.packed_at IS NULL THEN r.oldest_sealed_at END), (2, r.sealed_at))
                AS v (ahead, sealed_at)) AS t (name, claimed_to)
        WHERE ('@extschema@.' || t.name)::regclass = dumped;
        IF (claimed_to > clock_timestamp() - @extschema@._inbox_ring_retention()) IS NOT TRUE THEN
            RETURN true;
        END IF;
    END IF;
    RAISE serialization_failure USING
        MESSAGE = format('table %s was truncated or rewritten after the snapshot of this dump', dumped),
        DETAIL = 'The dump could lack its rows.',
        HINT = 'Dump again, and not during pg_repack. On a standby, set hot_standby_feedback = on.';
END $$;

DO $$
DECLARE
    dumped regclass;
BEGIN
    FOR dumped IN
        SELECT t FROM @extschema@._inbox_ring_tables() AS t
        UNION ALL
        SELECT ('@extschema@.' || name)::regclass
        FROM unnest('{inbox_setting, inbox_paused_consumer, sequence_type, sequence_message_type, sequence_former_type,
            sequence_instance, sequential_inbox_idempotence, sequenced_message, _inbox_load_begun,
            sequential_inbox_load_ended, inbox_offset_note}'::text[]) AS name
    LOOP
        PERFORM pg_extension_config_dump(dumped, format('WHERE @extschema@._inbox_check_dump(%L)', dumped)
            || CASE dumped WHEN '@extschema@.inbox_claim_ring'::regclass THEN ' AND generation > 0' ELSE '' END);
    END LOOP;
    PERFORM pg_extension_config_dump('@extschema@.sequence_instance_id_seq', '');
    PERFORM pg_extension_config_dump('@extschema@.sequenced_message_id_seq', '');
END $$;
