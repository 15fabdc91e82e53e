-- Bytes as text: for the payloads of a poll, and for the ids, contexts, types and errors of a caller without a client.

-- Returns NULL unless the bytes are text in UTF-8 that this database can represent.
CREATE OR REPLACE FUNCTION @extschema@._inbox_as_text(bytes bytea) RETURNS text
LANGUAGE plpgsql IMMUTABLE STRICT AS $$
BEGIN
    -- Most binary formats have a NUL byte near the start. Looking for it is much cheaper than catching the error that
    -- convert_from() would raise.
    RETURN CASE WHEN position(decode('00', 'hex') IN substring(bytes FOR 64)) = 0 THEN convert_from(bytes, 'UTF8') END;
EXCEPTION
    WHEN data_exception THEN
        RETURN NULL;
END $$;

-- Ids in this spelling are stored, and the clients write the same, so it must never change. Replacing only the invalid
-- bytes could give two messages one id. chr(92) is a backslash, whatever standard_conforming_strings says.
CREATE OR REPLACE FUNCTION @extschema@.inbox_text(bytes bytea) RETURNS text
LANGUAGE sql IMMUTABLE
RETURN nullif(coalesce(@extschema@._inbox_as_text(bytes), chr(92) || 'x' || encode(bytes, 'hex')), '');
COMMENT ON FUNCTION @extschema@.inbox_text IS
    'turns any bytes into an id, context, type or error: UTF-8 stays, other bytes become hexadecimal, and none NULL';
