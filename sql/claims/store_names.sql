-- Claim names. The ring stores each claim under a name and an id. The name begins with the kind of the claim, so that a
-- message type and a plain consumer of the same name have separate claims. These prefixes are stored data:
--
--     claim name                 the claim says
--     ------------------------   ---------------------------------------------------------------
--     consumer                   a plain consumer has this id
--     chr(1), type               a stream has this id
--     chr(1) twice, sequence     the id of a message without a context is bound to some type
--     chr(1) three times, type   it is bound to this type
--
-- Other SQL uses the functions below. Only the views in store_views.sql spell the prefix of a stream themselves,
-- because their readers may not call functions. The library has it in claims/store.rs.

CREATE OR REPLACE FUNCTION @extschema@._inbox_stream_name(type text) RETURNS text
LANGUAGE sql IMMUTABLE RETURN chr(1) || type;

CREATE OR REPLACE FUNCTION @extschema@._inbox_is_stream_name(claim_name text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN claim_name ^@ chr(1);

CREATE OR REPLACE FUNCTION @extschema@._inbox_type_of(claim_name text) RETURNS text
LANGUAGE sql IMMUTABLE RETURN CASE WHEN claim_name ^@ chr(1) THEN substr(claim_name, 2) ELSE claim_name END;

CREATE OR REPLACE FUNCTION @extschema@._inbox_names_of(type text) RETURNS text[]
LANGUAGE sql IMMUTABLE RETURN ARRAY[type, @extschema@._inbox_stream_name(type)];

CREATE OR REPLACE FUNCTION @extschema@._inbox_binding_name(sequence text) RETURNS text
LANGUAGE sql IMMUTABLE RETURN repeat(chr(1), 2) || sequence;

CREATE OR REPLACE FUNCTION @extschema@._inbox_bound_type_name(type text) RETURNS text
LANGUAGE sql IMMUTABLE RETURN repeat(chr(1), 3) || type;

CREATE OR REPLACE FUNCTION @extschema@._inbox_check_consumer(consumer text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_check_text('consumer', consumer, 512);
    IF @extschema@._inbox_is_stream_name(consumer) THEN
        PERFORM @extschema@._inbox_raise_invalid(
            'consumer must not begin with the control character U+0001',
            'Such names are reserved for the claims of streams.',
            'Choose another name.');
    END IF;
END $$;
