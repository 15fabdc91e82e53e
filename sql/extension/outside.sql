-- Runs a statement as if no script of an extension were running. Otherwise, each GRANT and REVOKE saves all privileges
-- of its object as initial ones, which pg_dump leaves out.
CREATE OR REPLACE FUNCTION @extschema@._inbox_run_outside_script(statement cstring) RETURNS void
LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'inbox_run_outside_script_5_wrapper';
