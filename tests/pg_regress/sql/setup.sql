-- Installs the inbox and some helpers into the database that each other test copies. The variable INBOX_SQL names a file
-- that is installed instead of the extension.
\set ECHO none
\getenv inbox_sql INBOX_SQL
\if :{?inbox_sql}
\i :inbox_sql
\else
CREATE EXTENSION sequential_inbox;
\endif
\set ECHO all

-- Returns the error of a statement, or NULLs if it succeeds. Rolls the statement back.
CREATE FUNCTION error_of(statement text,
    OUT state text, OUT message text, OUT detail text, OUT hint text)
LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE statement;
    RAISE SQLSTATE 'UNDO0';
EXCEPTION
    WHEN SQLSTATE 'UNDO0' THEN
        NULL;
    WHEN OTHERS THEN
        GET STACKED DIAGNOSTICS state = RETURNED_SQLSTATE, message = MESSAGE_TEXT,
            detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT;
END $$;

-- The objects that belong to the extension.
CREATE VIEW extension_object AS
    SELECT d.classid, d.objid, i.type, i.name, i.identity
    FROM pg_extension e
    JOIN pg_depend d ON d.refclassid = 'pg_extension'::regclass AND d.refobjid = e.oid
        AND d.deptype = 'e'
    CROSS JOIN LATERAL pg_identify_object(d.classid, d.objid, 0) i
    WHERE e.extname = 'sequential_inbox';
GRANT SELECT ON extension_object TO PUBLIC;

-- Fetches all READY messages of an instance. Returns their ids.
CREATE FUNCTION drain(instance bigint) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    ids text[] := '{}';
    id  text;
BEGIN
    LOOP
        SELECT idempotence_id INTO id FROM inbox_next(instance);
        EXIT WHEN NOT FOUND;
        ids := ids || id;
    END LOOP;
    RETURN ids;
END $$;

-- Rotates the ring, as if its tables had been sealed for years.
CREATE PROCEDURE rotate() LANGUAGE plpgsql AS $$
BEGIN
    UPDATE inbox_claim_ring SET sealed_at = '2000-01-01', oldest_sealed_at = '2000-01-01';
    COMMIT;
    ASSERT (SELECT rotated FROM inbox_housekeeping());
END $$;
