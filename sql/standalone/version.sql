-- The same version may run again while consumers work, so it only replaces its functions.
DO $$
BEGIN
    IF to_regprocedure('@extschema@.inbox_version()') IS NULL THEN
        RETURN;
    ELSIF @extschema@.inbox_version() <> '@CARGO_VERSION@' THEN
        PERFORM @extschema@._inbox_drop_internals(keep => '{}');
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_version() RETURNS text
LANGUAGE sql RETURN '@CARGO_VERSION@';
COMMENT ON FUNCTION @extschema@.inbox_version IS 'returns the version of the inbox';
