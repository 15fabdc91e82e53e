-- Consumers keep running, so an upgrade replaces each function in place. Dropping one would harm a healthy message:
--
--     1. A take waits for a table that the upgrade has locked, in the middle of several internal functions.
--     2. The upgrade drops one of them, creates it again with another oid, and commits.
--     3. The take fails with XX000, "cache lookup failed for function", which a client counts as an attempt.
--
-- Only the internal functions that this version no longer has are dropped first, because an old overload would make
-- calls ambiguous.
DO $$
BEGIN
    IF to_regprocedure('@extschema@.inbox_version()') IS NULL THEN
        RETURN;
    ELSIF string_to_array(@extschema@.inbox_version(), '.')::integer[] < '{0,7}' THEN
        -- Before 0.7.0, some results and parameter names were different, which CREATE OR REPLACE cannot change. So all
        -- internal functions of such a version are dropped.
        PERFORM @extschema@._inbox_drop_internals(keep => '{}');
    ELSE
        PERFORM @extschema@._inbox_drop_internals(keep => ARRAY(SELECT o.id FROM @extschema@._inbox_objects() o));
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_version() RETURNS text
LANGUAGE sql RETURN '@CARGO_VERSION@';
COMMENT ON FUNCTION @extschema@.inbox_version IS 'returns the version of the inbox';
