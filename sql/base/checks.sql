-- Checks of arguments.

CREATE OR REPLACE FUNCTION @extschema@._inbox_check_text(argument text, given text, max_bytes integer) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF given IS NULL THEN
        RAISE null_value_not_allowed USING
            MESSAGE = format('%s must not be null', argument),
            DETAIL = 'A NULL is never taken for a duplicate.',
            HINT = format('Pass a value for %s.', argument);
    ELSIF given = '' THEN
        RAISE invalid_parameter_value USING
            MESSAGE = format('%s must not be empty', argument),
            DETAIL = 'Different messages would look like one.',
            HINT = 'Pass the name or id that stays the same for every delivery of the message.';
    ELSIF octet_length(given) > max_bytes THEN
        RAISE string_data_right_truncation USING
            MESSAGE = format('%s is too long: "%s"', argument, @extschema@._inbox_shorten(given)),
            DETAIL = format('It has %s bytes. At most %s are allowed.', octet_length(given), max_bytes),
            HINT = 'Use the producer''s event id, or a digest of it.';
    END IF;
END $$;

-- Raises an error if an argument is larger than allowed. docs/reference.md has a table of all limits.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_limit(argument text, given bigint, allowed bigint, unit text)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF given > allowed THEN
        RAISE string_data_right_truncation USING
            MESSAGE = format('the value of %s is too large', argument),
            DETAIL = format('It has %s %s. At most %s are allowed.', given, unit, allowed),
            HINT = 'Split it, or store it elsewhere and pass a reference.';
    END IF;
END $$;

-- Checks the sizes of the parts of a message that the inbox stores. They are limited because inbox_next() and pg_dump
-- fail if a row comes near to a gigabyte.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_content(payload bytea, message_key bytea, headers jsonb)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF greatest(octet_length(payload), octet_length(message_key), octet_length(headers::text)) > 1048576 THEN
        PERFORM @extschema@._inbox_check_limit('payload', octet_length(payload), 134217728, 'bytes');
        PERFORM @extschema@._inbox_check_limit('message_key', octet_length(message_key), 1048576, 'bytes');
        PERFORM @extschema@._inbox_check_limit('headers', octet_length(headers::text), 1048576, 'bytes');
    END IF;
END $$;

-- Shortens a value for an error message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_shorten(given text) RETURNS text
LANGUAGE sql IMMUTABLE
RETURN CASE WHEN length(given) > 100 THEN left(given, 100) || '...' ELSE given END;

CREATE OR REPLACE FUNCTION @extschema@._inbox_check_key(type_argument text, type text, key_argument text, key text)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_check_text(type_argument, type, 512);
    PERFORM @extschema@._inbox_check_text(key_argument, key, 1024);
END $$;

-- Whether a type and a message id have valid lengths. Postgres inlines this expression, so callers test it first, and
-- only call the slower _inbox_check_key() to raise the error.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_valid_key(type text, key text) RETURNS boolean
LANGUAGE sql IMMUTABLE
RETURN octet_length(type) BETWEEN 1 AND 512 AND octet_length(key) BETWEEN 1 AND 1024;

CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_invalid(message text, detail text, hint text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE invalid_parameter_value USING MESSAGE = message, DETAIL = detail, HINT = hint;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_check_count(argument text, given integer) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF (given >= 1) IS NOT TRUE THEN
        PERFORM @extschema@._inbox_check_text(argument, given::text, 20);
        PERFORM @extschema@._inbox_raise_invalid(
            format('%s must be at least 1: %s', argument, given), 'It is an upper limit.',
            'Leave it out for the default.');
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_check_batch_size(argument text, given integer) RETURNS void
LANGUAGE sql AS $$ SELECT @extschema@._inbox_check_limit(argument, given, 10000, 'messages') $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_check_delay(argument text, given interval) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF given < interval '0' OR given > interval '1000 years' THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('%s must be between 0 and 1000 years: "%s"', argument, given),
            'The message is retried when this time is over.', 'Pass an interval such as ''5 minutes''.');
    END IF;
END $$;
