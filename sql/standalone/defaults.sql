-- The defaults of the two payload arguments. NULL cannot be one, because it is a tombstone. A constant could be sent by
-- a producer.

CREATE OR REPLACE FUNCTION @extschema@._inbox_no_payload() RETURNS bytea
LANGUAGE sql STABLE RETURN 'omitted'::bytea || timestamptz_send(now()) || int4send(pg_backend_pid());

CREATE OR REPLACE FUNCTION @extschema@._inbox_no_payload_text() RETURNS text
LANGUAGE sql STABLE RETURN encode(@extschema@._inbox_no_payload(), 'hex');
