-- What the runnable examples need. The inbox must be installed in the schema inbox.

SELECT inbox.inbox_declare_sequence('billing', ordering => 'arrival');

-- The handlers write here.
CREATE TABLE ledger (
    entry      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_id text NOT NULL,
    context    text,
    payload    bytea
);
