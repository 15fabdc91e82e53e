-- Views of the claim store. store.sql says where a claim lives.
--
-- The ring is the three claim tables that housekeeping fills and truncates one after the other (sql/ring.md). It holds
-- the claims of plain consumers and of streams. A stream is a sequence whose contexts never end: one with arrival
-- ordering, or with positions and no final type. store_names.sql explains the chr(1) in the name of a stream's claim.

-- The claims that belong to an instance. Code outside claims/ reads them only through the next two views.
CREATE OR REPLACE VIEW @extschema@._inbox_instance_claim AS
SELECT c.sequence_instance_id, c.message_type, c.created_at, c.processed_at, c.attributes
FROM @extschema@.sequential_inbox_idempotence c;

-- The types that are processed or skipped in an instance, once for each message.
CREATE OR REPLACE VIEW @extschema@._inbox_processed AS
SELECT c.sequence_instance_id AS instance, c.message_type AS type,
    (c.attributes @> '{"inbox_skipped": true}') IS TRUE AS is_skipped
FROM @extschema@._inbox_instance_claim c
WHERE c.processed_at IS NOT NULL;

-- Since when the retention of each claim in an instance runs.
CREATE OR REPLACE VIEW @extschema@._inbox_retained AS
SELECT c.sequence_instance_id AS instance, c.message_type AS type, coalesce(c.processed_at, c.created_at) AS since
FROM @extschema@._inbox_instance_claim c;

-- The claims of streams in the ring. A message of a stream is processed unless it is stored, and its time of processing
-- is normally that of its claim. If the claim has 0 attempts, the message was stored first, so that time is unknown.
-- The join compares the names in both directions, so that the planner can start from either table.
CREATE OR REPLACE VIEW @extschema@._inbox_stream_claim AS
SELECT c.consumer AS name, c.message_id AS id2, c.claimed_at, c.attributes, m.sequence_instance_id,
    coalesce(c.processed_at, CASE WHEN m.id IS NULL AND c.attempts IS DISTINCT FROM 0 THEN c.claimed_at END)
        AS processed_at
FROM @extschema@._inbox_plain_claim c
LEFT JOIN @extschema@.sequenced_message m ON m.message_type = substr(c.consumer, 2)
    AND c.consumer = chr(1) || m.message_type
    AND m.idempotence_id = c.message_id AND num_nonnulls(m.sequence_instance_id) = 1
WHERE c.consumer ^@ chr(1)
  AND (c.place = 3
      OR (SELECT true FROM @extschema@.inbox_claim_kept k WHERE k.consumer = c.consumer AND k.message_id = c.message_id)
          IS NULL)
  AND (SELECT true FROM @extschema@.sequential_inbox_idempotence o
       WHERE o.message_type = substr(c.consumer, 2) AND o.idempotence_id = c.message_id) IS NULL;

-- Each claim that has a row, once. The indexes find a message by id2 and "name = ANY (_inbox_names_of(id1))". These
-- views call no function, so that SELECT on inbox_claims is enough to read it.
CREATE OR REPLACE VIEW @extschema@._inbox_claim AS
SELECT 'sequence' AS kind, false AS has_stream_name, c.message_type AS name, c.idempotence_id AS id2,
    c.created_at AS claimed_at,
    CASE     -- hides the mark of _inbox_mark_takeover()
        WHEN c.attributes @> '{"inbox_took_over": true}' THEN nullif(c.attributes - 'inbox_took_over', '{}')
        ELSE c.attributes
    END AS attributes,
    c.sequence_instance_id, c.processed_at
FROM @extschema@.sequential_inbox_idempotence c
UNION ALL
SELECT 'consumer', false, c.consumer, c.message_id, c.claimed_at, c.attributes, NULL, c.processed_at
FROM @extschema@._inbox_plain_claim c
WHERE NOT c.consumer ^@ chr(1)
  AND (c.place = 3
      OR (SELECT true FROM @extschema@.inbox_claim_kept k WHERE k.consumer = c.consumer AND k.message_id = c.message_id)
          IS NULL)
UNION ALL
SELECT 'sequence', true, c.* FROM @extschema@._inbox_stream_claim c;

-- The claims of streams are joined with the known types, instead of cutting the prefix off their names. A query for one
-- id1 can then use the index of the claim tables.
CREATE OR REPLACE VIEW @extschema@.inbox_claims AS
SELECT c.kind, c.id1, c.id2, c.claimed_at, c.attributes, c.sequence_instance_id,
    CASE WHEN c.attributes @> '{"inbox_skipped": true}' THEN NULL ELSE c.processed_at END AS processed_at,
    CASE WHEN c.attributes @> '{"inbox_skipped": true}' THEN c.processed_at END AS skipped_at
FROM (
    SELECT o.kind, o.name AS id1, o.id2, o.claimed_at, o.attributes, o.sequence_instance_id, o.processed_at
    FROM @extschema@._inbox_claim o WHERE NOT o.has_stream_name
    UNION ALL
    SELECT 'sequence', t.message_type, o.id2, o.claimed_at, o.attributes, o.sequence_instance_id, o.processed_at
    FROM (
        SELECT d.message_type FROM @extschema@.sequence_message_type d
        UNION SELECT s.name FROM @extschema@.sequence_type s
        UNION SELECT f.message_type FROM @extschema@.sequence_former_type f) AS t
    JOIN @extschema@._inbox_stream_claim o ON o.name = chr(1) || t.message_type) AS c;
COMMENT ON VIEW @extschema@.inbox_claims IS
    'All claims that have a row. Packed ones are only hashes: inbox_lookup() finds them, and inbox_claim_run has '
    'their number';
SELECT @extschema@._inbox_comment_columns('inbox_claims', 'inbox_claim_0',
    'kind', 'consumer or sequence',
    'id1', 'the consumer, or the message type',
    'id2', 'the message id, or the idempotence id',
    'sequence_instance_id', 'the sequence instance; NULL for a plain consumer',
    'processed_at',
        'when the inbox handed the message out; NULL: not yet, it was skipped, or the time was not recorded. '
        'inbox_lookup() has the state',
    'skipped_at', 'when an operator skipped the message; NULL: it was not skipped',
    'attributes', 'what inbox_annotate() stored, and inbox_skipped for a skipped message');

-- A loose index scan of the claims: one lookup for each name.
CREATE OR REPLACE VIEW @extschema@.inbox_consumers AS
WITH RECURSIVE consumer (name) AS (
    SELECT min(p.consumer) FROM @extschema@._inbox_plain_claim p WHERE p.consumer >= chr(2)
    UNION ALL
    SELECT (SELECT min(p.consumer) FROM @extschema@._inbox_plain_claim p WHERE p.consumer > c.name) FROM consumer c
    WHERE c.name IS NOT NULL)
SELECT c.name, p.paused_at
FROM (
    SELECT c.name FROM consumer c WHERE c.name IS NOT NULL
    UNION
    SELECT m.message_type FROM @extschema@.sequenced_message m
    WHERE m.sequence_instance_id IS NULL AND m.state <> 'SKIPPED'
    UNION (
        SELECT p.consumer FROM @extschema@.inbox_paused_consumer p
        EXCEPT SELECT s.name FROM @extschema@.sequence_type s)) AS c
LEFT JOIN @extschema@.inbox_paused_consumer p ON p.consumer = c.name;
COMMENT ON VIEW @extschema@.inbox_consumers IS
    'Plain consumers that have stored messages or claims that are not packed, or are paused';
COMMENT ON COLUMN @extschema@.inbox_consumers.paused_at IS 'when inbox_pause() paused it; NULL: it is not paused';
COMMENT ON COLUMN @extschema@.inbox_consumers.name IS 'the name of the consumer';
