CREATE OR REPLACE FUNCTION @extschema@.inbox_version() RETURNS text
LANGUAGE sql RETURN '@CARGO_VERSION@';
COMMENT ON FUNCTION @extschema@.inbox_version IS 'returns the version of the inbox';
