-- The twin of standalone/defaults.sql. Functions in SQL would be inlined whenever a call is planned, which slows down
-- every statement that is not prepared.

CREATE OR REPLACE FUNCTION @extschema@._inbox_no_payload() RETURNS bytea
LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'inbox_no_payload_6_wrapper';

CREATE OR REPLACE FUNCTION @extschema@._inbox_no_payload_text() RETURNS text
LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'inbox_no_payload_text_6_wrapper';
