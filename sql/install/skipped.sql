-- Before 0.7.0, only its record said that a message was skipped. Housekeeping now deletes that record, so the claim
-- and the instance must say it.
DO $$
DECLARE
    skipped record;
BEGIN
    FOR skipped IN
        SELECT m.message_type AS type, m.idempotence_id AS key, i.id AS instance,
            CASE WHEN m.position < i.next_position AND NOT m.rejected AND NOT i.skipped_positions @> m.position
                THEN int8multirange(int8range(m.position, m.position + 1))
            END AS unlisted
        FROM @extschema@.sequenced_message m
        LEFT JOIN @extschema@.sequence_instance i ON i.id = m.sequence_instance_id
        WHERE m.state = 'SKIPPED'
    LOOP
        PERFORM @extschema@._inbox_mark_skipped(skipped.type, skipped.key, skipped.instance IS NULL);
        UPDATE @extschema@.sequence_instance i SET skipped_positions = i.skipped_positions + skipped.unlisted
        WHERE i.id = skipped.instance AND skipped.unlisted IS NOT NULL;
    END LOOP;
END $$;
