-- The privileges of roles must not be initial ones, or a dump would lack them. Default privileges, a move from inbox.sql and older
-- upgrades make them so. They are revoked inside the script, and granted again outside of it.
DO $$
DECLARE
    affected  text[];
    grants    text[];
    everybody text;
    target    text;
BEGIN
    PERFORM @extschema@._inbox_close_new_objects();
    affected := ARRAY(
        SELECT DISTINCT o.target
        FROM @extschema@._inbox_objects() o
        JOIN pg_init_privs i ON (i.classoid, i.objoid) = (o.catalog, o.id)
        JOIN aclexplode(i.initprivs) AS a ON a.grantee <> o.owner);
    SELECT array_agg(@extschema@._inbox_grant_statement(g.grantee, g.privilege, g.target, g.is_grantable)),
        string_agg(DISTINCT @extschema@._inbox_grantee(g.grantee), ', ')
    INTO grants, everybody
    FROM @extschema@._inbox_grants() g WHERE g.target = ANY (affected);
    grants := grants || ARRAY(SELECT @extschema@._inbox_missing_grants());
    FOREACH target IN ARRAY affected LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', target, coalesce(everybody, 'PUBLIC'));
    END LOOP;
    PERFORM @extschema@._inbox_run_outside_script(g.statement::cstring) FROM unnest(grants) AS g (statement);
    PERFORM @extschema@._inbox_warn_of_default_privileges();
END $$;

-- pg_dump calls _inbox_check_dump(), and that calls the others.
--
-- A backup role, such as a member of pg_read_all_data, has no EXECUTE privileges. These functions show nothing that their caller
-- cannot read without them.
GRANT EXECUTE ON FUNCTION @extschema@._inbox_check_dump, @extschema@._inbox_read_setting, @extschema@._inbox_read_parameter,
    @extschema@._inbox_default_settings TO PUBLIC;
