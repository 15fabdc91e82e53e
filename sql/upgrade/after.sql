-- The end of an upgrade from 0.1.0 or 0.2.0.

ALTER EXTENSION sequential_inbox DROP TABLE @extschema@.old_buffered_message;
DROP TABLE @extschema@.old_buffered_message;
ALTER TABLE @extschema@.sequence_instance DROP COLUMN old_state;
ALTER TABLE @extschema@.sequenced_message DROP COLUMN old_state;

-- The install script copies the comments of the first table when it creates the other two.
DO $$
DECLARE
    copied record;
BEGIN
    FOR copied IN
        SELECT a.attname AS name, t AS claims, col_description(a.attrelid, a.attnum) AS comment
        FROM pg_attribute a
        CROSS JOIN unnest('{inbox_claim_1, inbox_claim_2}'::name[]) AS t
        WHERE a.attrelid = '@extschema@.inbox_claim_0'::regclass AND a.attnum > 0
    LOOP
        EXECUTE format('COMMENT ON COLUMN @extschema@.%I.%I IS %L', copied.claims, copied.name, copied.comment);
    END LOOP;
END $$;

-- Releases messages that do not have to wait by the rules of this version.
SELECT @extschema@._inbox_release_successors(@extschema@._inbox_declaration(i.name), i)
FROM @extschema@.sequence_instance i
WHERE i.id IN (SELECT m.sequence_instance_id FROM @extschema@.sequenced_message m);
