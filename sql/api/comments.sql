-- Comments on the functions that each edition defines in its own way.

COMMENT ON FUNCTION @extschema@.inbox_claim(text, text) IS
    'claims a message for a plain consumer in this transaction; false: it is a duplicate';
COMMENT ON FUNCTION @extschema@.inbox_claim(text, text, bigint) IS
    'claims a message for a sequence instance, without regard to the order; false: it is a duplicate';
COMMENT ON FUNCTION @extschema@.inbox_try_claim(text, text) IS
    'claims a message for a plain consumer without waiting: claimed, duplicate or in_flight';
COMMENT ON FUNCTION @extschema@.inbox_try_claim(text, text, bigint) IS
    'claims a message for a sequence instance without waiting: claimed, duplicate or in_flight';
COMMENT ON FUNCTION @extschema@.inbox_claim_batch IS
    'claims many messages for a plain consumer; returns one value for each id, in the same order';
COMMENT ON FUNCTION @extschema@.inbox_receive(text, text, text, bytea, bytea, jsonb, bigint, boolean) IS
    'receives a message of a declared sequence; the decision is process, buffered, duplicate, direct, rejected or '
    'in_flight';
COMMENT ON FUNCTION @extschema@.inbox_take(text, text, text, bytea, text, bigint, bytea, jsonb, text) IS
    'true: run the handler in this transaction, then call inbox_done(); false: the message is a duplicate, or stored '
    'for later';
COMMENT ON FUNCTION @extschema@.inbox_done IS
    'says that the handler has succeeded, so that the transaction of inbox_take() can commit';
