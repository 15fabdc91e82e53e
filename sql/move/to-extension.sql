-- Takes over an inbox that inbox.sql has installed in this schema. No data is copied:
--
--     CREATE EXTENSION sequential_inbox SCHEMA ... VERSION 'unpackaged';
--     ALTER EXTENSION sequential_inbox UPDATE;
--
-- The first statement does all the work, and the second only sets the version. If work were left for the second, the
-- background worker could run between the two, and would call functions of the role that has installed inbox.sql, as a
-- superuser.

\echo Use "CREATE EXTENSION sequential_inbox VERSION 'unpackaged'" to load this file. \quit

SET LOCAL search_path TO pg_catalog, pg_temp;
@include sql/install/snapshot.sql

-- Drop the functions that list the inbox's objects, and create them again. The former owner could have changed them,
-- and an extension's script can only replace its own members.
DROP FUNCTION IF EXISTS @extschema@._inbox_functions(), @extschema@._inbox_relations(),
    @extschema@._inbox_relation_privileges(), @extschema@._inbox_schema(), @extschema@._inbox_objects(),
    @extschema@._inbox_drop_internals(oid[]);
@include sql/install/inventory.list
@include sql/install/foreign.sql
SELECT @extschema@._inbox_drop_internals(keep => '{}'::oid[]);

-- Add only the inbox's own objects to the extension. The schema may contain others, and DROP EXTENSION must not drop
-- them.
ALTER EXTENSION sequential_inbox ADD DOMAIN @extschema@._inbox_instance_state;
ALTER EXTENSION sequential_inbox ADD DOMAIN @extschema@._inbox_message_state;
DO $$
DECLARE
    object record;
BEGIN
    FOR object IN
        SELECT o.kind, o.identity FROM @extschema@._inbox_objects() o
        WHERE o.edition <> 'extension'
          AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = (o.catalog, o.id, 'e'))
    LOOP
        EXECUTE format('ALTER EXTENSION sequential_inbox ADD %s %s', object.kind, object.identity);
    END LOOP;
END $$;

@include sql/move/owner-before.sql
@include sql/extension.list
@include sql/move/owner-after.sql
@include sql/extension/access.sql
@include sql/upgrade/rows.sql
