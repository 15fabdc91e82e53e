-- Instances get odd ids and messages even ones. The operator functions take a bare bigint, so if an instance and a
-- message could have the same id, calling inbox_skip() in place of inbox_skip_gap() would erase an unrelated message.
-- Older versions counted both from 1, so both sequences continue above the highest id that either has given out.
--
-- This is skipped on Citus, which cannot alter a distributed sequence, and gives it a new start on each node.
DO $$
DECLARE
    is_split boolean;
    next_odd bigint;
BEGIN
    SELECT bool_and(p.seqincrement = 2 AND s.last_value % 2 = s.parity), max(s.last_value + s.is_called::integer) | 1
    INTO is_split, next_odd
    FROM (
        SELECT i.tableoid, i.last_value, i.is_called, 1 FROM @extschema@.sequence_instance_id_seq i
        UNION ALL
        SELECT m.tableoid, m.last_value, m.is_called, 0 FROM @extschema@.sequenced_message_id_seq m
    ) AS s (id, last_value, is_called, parity)
    JOIN pg_sequence p ON p.seqrelid = s.id;
    IF NOT is_split AND NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        EXECUTE 'ALTER SEQUENCE @extschema@.sequence_instance_id_seq INCREMENT 2 START 1 RESTART ' || next_odd;
        EXECUTE 'ALTER SEQUENCE @extschema@.sequenced_message_id_seq INCREMENT 2 START 2 RESTART ' || next_odd + 1;
    END IF;
END $$;
