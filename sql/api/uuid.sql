-- All functions that take an id also take a uuid, which stands for its text. An untyped value is still a text, because
-- Postgres prefers that type. It prefers none for arrays, so inbox_claim_batch() takes texts only.
--
-- Each signature with a uuid in install/functions.sql becomes a wrapper of its text version, with the same arguments.
DO $$
DECLARE
    overload record;
BEGIN
    FOR overload IN
        SELECT f.signature, p.proname AS name, pg_get_function_result(p.oid) AS result,
            regexp_replace(pg_get_function_arguments(p.oid),
                '[[:<:]](' || a.uuids || ') text( DEFAULT NULL::text){0,1}', chr(92) || '1 uuid', 'g') AS arguments,
            CASE WHEN p.proretset THEN 'STABLE ROWS ' || p.prorows END AS options,
            format(CASE p.prorettype WHEN 'record'::regtype THEN 'BEGIN ATOMIC SELECT * FROM %s; END'
                ELSE 'RETURN %s' END,
                format('@extschema@.%I(%s)', p.proname, a.call)) AS body
        FROM @extschema@._inbox_functions() f
        JOIN pg_proc p ON p.oid = to_regprocedure('@extschema@.' || replace(f.signature, 'uuid', 'text'))
        CROSS JOIN LATERAL (
            SELECT string_agg(u.name, '|') FILTER (WHERE u.type ~ 'uuid') AS uuids,
                string_agg(concat(quote_ident(u.name), CASE WHEN u.type ~ 'uuid' THEN '::text' END), ', ') AS call
            FROM unnest(p.proargnames[:p.pronargs], string_to_array(f.signature, ',')) AS u (name, type)) AS a
        WHERE f.audience = 'public' AND f.signature ~ 'uuid'
    LOOP
        EXECUTE format('CREATE OR REPLACE FUNCTION @extschema@.%I(%s) RETURNS %s LANGUAGE sql %s %s',
            overload.name, overload.arguments, overload.result, overload.options, overload.body);
        EXECUTE format('COMMENT ON FUNCTION @extschema@.%s IS %L', overload.signature, 'the same for a uuid');
    END LOOP;
END $$;
