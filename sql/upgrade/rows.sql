-- Converts the messages that versions before 0.7.0 have stored. Version 0.6.0 changed the meaning of some columns, but
-- did not convert the existing rows. Every conversion of rows belongs here, after the two checks at the top.
DO $$
DECLARE
    stored record;
    line   bigint;
    rival  text;
BEGIN
    -- Convert only once, because consumers wait meanwhile. If the function _inbox_reject_waiting() existed before this
    -- script, the inbox already had version 0.7.0 or later.
    IF current_setting('inbox_install.snapshot')::jsonb @> '[{"name": "_inbox_reject_waiting"}]' THEN
        RETURN;
    END IF;
    -- A subscriber gets the converted rows from its publisher. If it also converted its own, the replication would stop
    -- at a conflict.
    IF EXISTS (SELECT FROM pg_subscription_rel r WHERE r.srrelid = '@extschema@.sequenced_message'::regclass) THEN
        RAISE WARNING 'the stored messages of a subscriber are not converted' USING
            HINT = 'Upgrade the publisher before you drop the subscription.';
        RETURN;
    END IF;

    -- In older versions, only a message's row in sequenced_message said that it was skipped. Housekeeping now deletes
    -- that row, so the claim and the instance must say it.
    FOR stored IN
        SELECT m.message_type AS type, m.idempotence_id AS key, i.id AS instance,
            CASE WHEN m.position < i.next_position AND NOT m.rejected AND NOT i.skipped_positions @> m.position
                THEN int8multirange(int8range(m.position, m.position + 1))
            END AS unlisted
        FROM @extschema@.sequenced_message m
        LEFT JOIN @extschema@.sequence_instance i ON i.id = m.sequence_instance_id
        WHERE m.state = 'SKIPPED'
    LOOP
        PERFORM @extschema@._inbox_mark_skipped(stored.type, stored.key, stored.instance IS NULL);
        UPDATE @extschema@.sequence_instance i SET skipped_positions = i.skipped_positions + stored.unlisted
        WHERE i.id = stored.instance AND stored.unlisted IS NOT NULL;
    END LOOP;

    -- Older versions ordered a failed message that was resent with another context by created_at, the time of that
    -- move. Now arrival_id orders it. Where there may be such a message, the messages of its type swap their arrival
    -- ids, so that they keep their old order.
    FOR stored IN
        WITH ranked AS (
            SELECT m.id, m.sequence_instance_id, m.message_type, coalesce(m.arrival_id, m.id) AS arrival,
                row_number() OVER (same_type ORDER BY m.created_at, m.id) AS old_rank,
                row_number() OVER (same_type ORDER BY coalesce(m.arrival_id, m.id)) AS new_rank,
                bool_or(m.arrival_id IS NULL AND (m.attempts > 0 OR m.last_error IS NOT NULL)) OVER same_type
                    AS may_have_moved
            FROM @extschema@.sequenced_message m
            JOIN @extschema@.sequence_instance i ON i.id = m.sequence_instance_id
            JOIN @extschema@.sequence_type s ON s.name = i.name
            WHERE s.ordering = 'conditions' AND m.state <> 'SKIPPED'
              AND s.messages @> jsonb_build_array(jsonb_build_object('type', m.message_type, 'keepOrder', true))
            WINDOW same_type AS (PARTITION BY m.sequence_instance_id, m.message_type))
        SELECT m.id, other.arrival
        FROM ranked m JOIN ranked other USING (sequence_instance_id, message_type)
        WHERE m.may_have_moved AND other.new_rank = m.old_rank AND other.id <> m.id
    LOOP
        UPDATE @extschema@.sequenced_message m SET arrival_id = stored.arrival WHERE m.id = stored.id;
    END LOOP;

    -- In older versions, every READY message had a next_attempt_at. Now only the first READY message of a context has.
    UPDATE @extschema@.sequenced_message m SET next_attempt_at = CASE WHEN r.is_head THEN m.state_changed_at END
    FROM (
        SELECT o.id, row_number() OVER (
            PARTITION BY o.sequence_instance_id ORDER BY o.position, coalesce(o.arrival_id, o.id)) = 1 AS is_head
        FROM @extschema@.sequenced_message o WHERE o.state = 'READY' AND o.sequence_instance_id IS NOT NULL) AS r
    WHERE r.id = m.id AND r.is_head = (m.next_attempt_at IS NULL);

    -- An invalid message is queued under the consumer that it names, also after a resend to another sequence.
    FOR stored IN
        SELECT m.id, m.invalid || jsonb_build_object('consumer', i.name) AS invalid
        FROM @extschema@.sequenced_message m JOIN @extschema@.sequence_instance i ON i.id = m.sequence_instance_id
        WHERE m.invalid IS NOT NULL AND m.invalid ->> 'consumer' <> i.name
    LOOP
        UPDATE @extschema@.sequenced_message m SET invalid = stored.invalid WHERE m.id = stored.id;
    END LOOP;

    -- Releases the first WAITING message of each context that has got stuck, by the wrong order above or after
    -- inbox_close().
    FOR line IN
        SELECT i.id FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name
        WHERE i.id IN (SELECT m.sequence_instance_id FROM @extschema@.sequenced_message m WHERE m.state = 'WAITING')
          AND (s.ordering = 'arrival' OR 'keepOrder' = ANY (s.options))
    LOOP
        PERFORM @extschema@._inbox_message_has_passed(line);
    END LOOP;

    -- Older versions did not tie the id of a message without a context to its type, so another type could take the id.
    -- Tie the ids of the stored messages now.
    FOR stored IN
        SELECT t.sequence_name AS sequence, m.label AS type, m.idempotence_id AS key
        FROM @extschema@.sequenced_message m
        JOIN @extschema@.sequence_message_type t ON t.message_type = m.label AND t.sequence_name = m.message_type
        WHERE m.sequence_instance_id IS NULL AND m.invalid ->> 'context' IS NULL
          AND NOT @extschema@._inbox_is_substitute_id(m.idempotence_id)
    LOOP
        CONTINUE WHEN @extschema@._inbox_is_untyped(@extschema@._inbox_declaration(stored.sequence));
        CONTINUE WHEN @extschema@._inbox_bind_to_type(stored.sequence, stored.type, stored.key);
        -- Another type has taken the id, so the stored message would be refused. Give the id back to the stored
        -- message's type.
        FOREACH rival IN ARRAY @extschema@._inbox_due_types(ARRAY[stored.sequence]) LOOP
            PERFORM @extschema@._inbox_delete_plain_claim(@extschema@._inbox_bound_type_name(rival), stored.key, true);
        END LOOP;
        PERFORM @extschema@._inbox_insert_plain_claim(@extschema@._inbox_bound_type_name(stored.type), stored.key);
    END LOOP;
END $$;
