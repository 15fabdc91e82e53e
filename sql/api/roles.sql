-- Access. The functions run with the privileges of their caller, and PUBLIC has none.

-- Returns what an access consists of, as GRANT and REVOKE expect it. There are no backslashes, because their meaning depends on
-- standard_conforming_strings.
CREATE OR REPLACE FUNCTION @extschema@._inbox_privileges(access text) RETURNS SETOF text
LANGUAGE plpgsql AS $$
DECLARE
    functions text[];
BEGIN
    IF access = 'monitor' THEN
        functions := '{inbox_lookup, inbox_check, inbox_metrics, inbox_stat_counters, inbox_status}';
        -- Everything but payloads, keys and headers.
        RETURN QUERY VALUES
            ('SELECT ON @extschema@.inbox_claims, @extschema@.inbox_dead_letters, @extschema@.inbox_sequences,
                @extschema@.inbox_messages, @extschema@.inbox_setting, @extschema@._inbox_plain_claim, @extschema@.sequence_type,
                @extschema@.sequence_message_type, @extschema@.sequence_instance,
                @extschema@.sequential_inbox_idempotence, @extschema@.inbox_claim_ring,
                @extschema@.inbox_claim_0, @extschema@.inbox_claim_1, @extschema@.inbox_claim_2,
                @extschema@.inbox_claim_run, @extschema@.inbox_claim_returned, @extschema@.inbox_claim_kept'),
            ('SELECT (id, message_type, idempotence_id, sequence_instance_id, position, state, rejected, attempts,
                last_error, errors, next_attempt_at, created_at, state_changed_at) ON @extschema@.sequenced_message');
    ELSIF access = 'consumer' THEN
        functions := '{inbox_lookup, inbox_claim, inbox_try_claim, inbox_claim_batch, inbox_annotate, inbox_sequence,
            inbox_receive, inbox_next, inbox_fail, inbox_fail_message}';
        RETURN QUERY VALUES
            ('SELECT ON @extschema@.inbox_claims, @extschema@.inbox_setting, @extschema@._inbox_plain_claim,
                @extschema@.inbox_claim_run, @extschema@.sequence_type, @extschema@.sequence_message_type'),
            ('UPDATE (declared_at) ON @extschema@.sequence_type'),     -- for FOR SHARE
            ('SELECT, UPDATE ON @extschema@.inbox_claim_ring'),        -- for LOCK TABLE
            ('SELECT, INSERT, UPDATE ON @extschema@.sequence_instance'),
            ('SELECT, INSERT, UPDATE, DELETE ON @extschema@.sequential_inbox_idempotence, @extschema@.sequenced_message,
                @extschema@.inbox_claim_0, @extschema@.inbox_claim_1, @extschema@.inbox_claim_2,
                @extschema@.inbox_claim_kept, @extschema@.inbox_claim_returned');
    ELSE
        functions := '{inbox_declare_sequence, inbox_drop_sequence, inbox_release, inbox_retry, inbox_force, inbox_force_all,
            inbox_skip, inbox_skip_gap, inbox_close, inbox_housekeeping}';
        RETURN QUERY
            SELECT @extschema@._inbox_privileges('monitor')
            UNION ALL SELECT @extschema@._inbox_privileges('consumer')
            UNION ALL VALUES
                ('INSERT, UPDATE, DELETE ON @extschema@.sequence_type, @extschema@.sequence_message_type'),
                ('DELETE ON @extschema@.sequence_instance'),
                ('INSERT, DELETE ON @extschema@.inbox_claim_ring'),
                ('INSERT, UPDATE, DELETE ON @extschema@.inbox_claim_run'),
                ('TRUNCATE ON @extschema@.inbox_claim_0, @extschema@.inbox_claim_1, @extschema@.inbox_claim_2');
    END IF;
    RETURN QUERY
        SELECT format('SELECT%s ON @extschema@.inbox_packed_%s', CASE access WHEN 'operator' THEN ', INSERT, TRUNCATE' END, i)
        FROM generate_series(0, 19) AS i;

    -- These exist with the compiled library only.
    RETURN QUERY SELECT format('SELECT%s ON %s', CASE access WHEN 'operator' THEN ', INSERT, TRUNCATE' END, c.oid::regclass)
    FROM pg_class c
    WHERE c.relnamespace = '@extschema@'::regnamespace AND (
        access = 'consumer' AND c.relname = 'buffered_message'
        OR access = 'operator' AND c.relname = '_inbox_filter'
        OR access = 'monitor' AND c.relname IN ('inbox_settings', 'inbox_stat', 'inbox_worker_status'));
    -- Some internal functions are for declarations, housekeeping and operators only.
    RETURN QUERY SELECT format('EXECUTE ON FUNCTION %s', p.oid::regprocedure)
    FROM pg_proc p
    WHERE p.pronamespace = '@extschema@'::regnamespace AND (p.proname = ANY (functions) OR p.proname ^@ '_inbox_' AND (
        access = 'operator' OR p.proname !~ '^_inbox_(read_type|predecessors|check_order|refuse_to|require|end_instance|remov|empty|pack|merge|write|free|old_runs|work|note|priv|grant|access)'));
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_grant(role_name name, access text) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    role      regrole;
    privilege text;
BEGIN
    PERFORM @extschema@._inbox_check_text('role_name', role_name::text, 63);
    PERFORM @extschema@._inbox_check_text('access', access, 1000);
    role := quote_ident(role_name);     -- raises 42704 for an unknown role, and for "public"
    IF access NOT IN ('consumer', 'operator', 'monitor') THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('access is not valid: "%s"', @extschema@._inbox_shorten(access)),
            'An access is a set of privileges.', 'Use ''consumer'', ''operator'' or ''monitor''.');
    END IF;

    -- A role can be a consumer and a monitor. But an operator that becomes one of them must lose the rest.
    IF access <> 'operator' AND EXISTS (
        SELECT FROM pg_proc p CROSS JOIN aclexplode(p.proacl) AS a
        WHERE p.oid = '@extschema@.inbox_skip(bigint)'::regprocedure AND a.grantee = role AND a.grantee <> p.proowner)
    THEN
        FOREACH privilege IN ARRAY ARRAY(SELECT @extschema@._inbox_privileges('operator')) LOOP
            EXECUTE format('REVOKE %s FROM %s', privilege, role);
        END LOOP;
    END IF;
    FOREACH privilege IN ARRAY ARRAY(SELECT @extschema@._inbox_privileges(access)) LOOP
        EXECUTE format('GRANT %s TO %s', privilege, role);
    END LOOP;
    -- Everybody can use the schema public. A grant on it would outlive the inbox and prevent DROP ROLE.
    IF NOT has_schema_privilege(role_name, '@extschema@'::regnamespace, 'USAGE') THEN
        EXECUTE format('GRANT USAGE ON SCHEMA %s TO %s', '@extschema@', role);
    END IF;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_grant IS 'grants a role what its access needs: consumer, operator or monitor';

-- No function is for PUBLIC, and each one has a comment. Each session plans each statement once, and never plans to read a
-- whole table: a table that is small now can be large in a minute. The schema may contain other functions. Only
-- those of this script were created in the same transaction as inbox_grant().
DO $$
DECLARE
    target record;
BEGIN
    FOR target IN
        SELECT p.oid::regprocedure AS name, p.proconfig IS NOT NULL AS is_called_by_users,
            obj_description(p.oid, 'pg_proc') IS NULL AS is_internal, p.proname ~ 'claim|receive|resolve' AS is_frequent,
            has_function_privilege('public', p.oid, 'EXECUTE') AS is_new
        FROM pg_proc p
        WHERE p.pronamespace = '@extschema@'::regnamespace AND p.proname ~ '^_?inbox_'
          AND p.xmin = (SELECT o.xmin FROM pg_proc o WHERE o.oid = '@extschema@.inbox_grant(name, text)'::regprocedure)
    LOOP
        -- In an upgrade, each change of a function's privileges would also turn those of the roles into initial ones, which
        -- pg_dump leaves out. So this only changes new functions.
        IF target.is_new THEN
            EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', target.name);
        END IF;
        IF target.is_called_by_users THEN
            EXECUTE format('ALTER FUNCTION %s SET plan_cache_mode TO force_generic_plan', target.name);
            EXECUTE format('ALTER FUNCTION %s SET enable_seqscan TO off', target.name);
            -- Postgres would compile a statement at each call if it may find many rows. The functions that every message needs do
            -- without this setting, because it takes time, too. They read few rows.
            IF NOT target.is_frequent THEN
                EXECUTE format('ALTER FUNCTION %s SET jit TO off', target.name);
            END IF;
        END IF;
        IF target.is_internal THEN
            EXECUTE format('COMMENT ON FUNCTION %s IS %L', target.name, 'internal');
        END IF;
    END LOOP;
END $$;

-- Returns which access each role has. Two objects of every version show it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_accesses() RETURNS TABLE (role name, access text)
LANGUAGE sql STABLE AS $$
    SELECT r.rolname, v.access
    FROM (
        SELECT p.proname AS name, p.proowner AS owner, p.proacl AS privileges
        FROM pg_proc p WHERE p.pronamespace = '@extschema@'::regnamespace
        UNION ALL
        SELECT c.relname, c.relowner, c.relacl
        FROM pg_class c WHERE c.relnamespace = '@extschema@'::regnamespace) AS o
    JOIN (VALUES ('consumer', 'inbox_claim'), ('consumer', 'inbox_sequence'), ('monitor', 'inbox_lookup'),
        ('monitor', 'inbox_dead_letters'), ('operator', 'inbox_retry'), ('operator', 'inbox_housekeeping')) AS v (access, name)
        ON v.name = o.name
    CROSS JOIN aclexplode(o.privileges) AS a
    JOIN pg_roles r ON r.oid = a.grantee
    WHERE a.grantee <> o.owner
    GROUP BY r.rolname, v.access
    HAVING count(DISTINCT o.name) = 2
    ORDER BY r.rolname, v.access     -- an operator has all three, and the last call counts
$$;
REVOKE ALL ON FUNCTION @extschema@._inbox_accesses() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@._inbox_accesses IS 'internal';

-- In an upgrade, roles need privileges on new objects.
DO $$
DECLARE
    had record;
BEGIN
    FOR had IN SELECT * FROM @extschema@._inbox_accesses() LOOP
        PERFORM @extschema@._inbox_grant_again(had.role, had.access);
    END LOOP;
END $$;
