-- Bad input raises an error that names the problem and the solution. It never returns NULL or "duplicate" (G11).
\a \t
SELECT inbox_declare_sequence('errors', '1 day', '[{"type": "e1"}]');
SELECT inbox_sequence('errors', 'c') AS instance \gset
SET errors.instance = :instance;

-- The arguments without a default, of all functions that users call, with a valid value.
CREATE TEMP VIEW argument AS
    SELECT p.oid AS function, n, p.proargnames[n] AS name, p.proargtypes[n - 1]::regtype AS type,
        CASE p.proargnames[n]
            WHEN 'access' THEN 'monitor' WHEN 'attributes' THEN '{}' WHEN 'message_ids' THEN '{errors}'
            WHEN 'message_type' THEN 'e1' WHEN 'retention' THEN '1 day' WHEN 'role_name' THEN current_user
            WHEN 'records' THEN '{t-0@1}' WHEN 'next_records' THEN '{t-0@1}' WHEN 'timestamps' THEN '{1}'
            WHEN 'ids' THEN '{e}' WHEN 'contexts' THEN '{c}' WHEN 'types' THEN '{e1}'
            WHEN 'sequence_instance_id' THEN current_setting('errors.instance')
            ELSE CASE p.proargtypes[n - 1]::regtype::text
                WHEN 'uuid' THEN 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11' WHEN 'bigint' THEN '-1' WHEN 'boolean' THEN 'true' ELSE 'errors' END
        END AS valid
    FROM pg_proc p CROSS JOIN generate_series(1, p.pronargs) AS n
    WHERE p.pronamespace = 'public'::regnamespace AND p.proname ^@ 'inbox_' AND n <= p.pronargs - p.pronargdefaults
        AND p.proname !~ 'take|put|record_failure|postpone|fail_attempt|receive_batch'     -- they need a payload: see protocol.sql and batches.sql
        AND p.proname NOT IN ('inbox_retry_all', 'inbox_text');     -- a procedure, and a function that takes anything
-- The SQLSTATE of a call in which one argument has another value.
CREATE FUNCTION state_with(called oid, changed integer, value text) RETURNS text LANGUAGE sql AS $$
    SELECT (error_of(format('SELECT %s(%s)', called::regproc,
        string_agg(format('%L::%s', CASE WHEN a.n = changed THEN value ELSE a.valid END, a.type), ', ' ORDER BY a.n)))).state
    FROM argument a WHERE a.function = called
$$;

-- NULL is 22004, except for what a message can lack, a group's name, and the reason of a skip. An empty name or id is 22023, and a long one 22001.
-- Only these calls fail with valid values: this sequence has an instance and no positions, and its type needs the instance.
SELECT DISTINCT function::regprocedure, state_with(function, 0, NULL) FROM argument WHERE state_with(function, 0, NULL) IS NOT NULL ORDER BY 2, 1;
SELECT function::regprocedure, name FROM argument WHERE state_with(function, n, NULL) IS DISTINCT FROM '22004' ORDER BY function::regprocedure::text;
SELECT function::regprocedure, name FROM argument WHERE type IN ('text', 'name') AND state_with(function, n, '') IS DISTINCT FROM '22023';
SELECT name, max(longest) FROM argument CROSS JOIN unnest('{512,1024}'::integer[]) AS longest
    WHERE type = 'text'::regtype AND name <> 'access' AND state_with(function, n, repeat('x', longest)) IS DISTINCT FROM '22001'
        AND state_with(function, n, repeat('x', longest - 1) || 'é') = '22001'
    GROUP BY name ORDER BY name;

-- What users see.
SELECT e.* FROM unnest(ARRAY[
    $$inbox_claim('billing', NULL::text)$$,
    $$inbox_claim('billing', '')$$,
    $$inbox_claim(repeat('é', 257), 'evt-1')$$,
    $$inbox_claim('e1', 'evt-1', -1)$$,
    $$inbox_try_claim('e1', 'evt-1', -1)$$,
    $$inbox_fail('e1', 'evt-1', -1)$$,
    $$inbox_sequence('it''s %s', 'c')$$,
    $$inbox_receive('unknown', 'evt-1', 'c')$$,
    $$inbox_annotate('billing', 'evt-1', '[1]')$$,
    $$inbox_housekeeping(0)$$,
    $$inbox_housekeeping(NULL)$$,
    $$inbox_grant('nobody', 'consumer')$$,
    $$inbox_grant('public', 'consumer')$$,
    $$inbox_grant(current_user, 'owner')$$]) AS call, error_of('SELECT ' || call) AS e;

-- A read-only transaction cannot claim, not even a duplicate.
SELECT inbox_claim('errors', 'read only');
BEGIN READ ONLY;
SELECT state FROM error_of($$SELECT inbox_claim('errors', 'read only')$$);
COMMIT;
-- A call that fails leaves nothing behind, and the transaction can go on after a savepoint.
BEGIN;
SELECT state FROM error_of($$SELECT inbox_try_claim('e1', 'after', -1)$$);
SELECT inbox_claim('errors', 'after'), inbox_try_claim('e1', 'after', :instance);
COMMIT;
SELECT inbox_claim('errors', 'after'), inbox_try_claim('e1', 'after', :instance);

-- The error of a trigger reaches the caller without a warning.
SELECT inbox_fail('errors', 'trigger');
CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''broken''; END';
CREATE TRIGGER fail BEFORE DELETE ON sequenced_message FOR EACH ROW EXECUTE FUNCTION fail();
\set VERBOSITY terse
SELECT inbox_claim_batch('errors', '{trigger}');
