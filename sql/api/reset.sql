-- inbox_reset() is for the tests of applications. It does not restart the row ids, so an id that a test has kept never
-- names another message. Takes the exclusive lock of each table that it empties.
CREATE OR REPLACE FUNCTION @extschema@.inbox_reset() RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    -- Require the owner's role. The EXECUTE privilege is not enough protection, because GRANT ... ON ALL FUNCTIONS and
    -- default privileges hand it out.
    IF NOT pg_has_role(
        (SELECT c.relowner FROM pg_class c WHERE c.oid = '@extschema@.sequenced_message'::regclass), 'USAGE')
    THEN
        RAISE insufficient_privilege USING
            MESSAGE = 'only the owner of the inbox can reset it',
            DETAIL = 'A reset deletes all claims and stored messages.',
            HINT = 'In tests, connect as the role that has installed the inbox.';
    END IF;
    PERFORM 'PRAGMA:disable:security_warnings';     -- for plpgsql_check: regclass has quoted the names
    EXECUTE (
        SELECT 'TRUNCATE ' || string_agg(to_regclass('@extschema@.' || r.name)::text, ', ')
        FROM @extschema@._inbox_relations() r WHERE r.holds = 'state');
    INSERT INTO @extschema@.inbox_claim_ring (generation, sealed_at, oldest_sealed_at)
    VALUES (0, '-infinity', '-infinity');
END $$;
COMMENT ON FUNCTION @extschema@.inbox_reset() IS
    'for tests: forgets all claims, messages and sequence instances, and keeps declarations, settings and privileges';
