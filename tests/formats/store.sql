-- Fills an empty inbox with messages in every state that its version has. scripts/release/record-format.sh runs this
-- with psql, and sets the variable `version`. go-on.sql processes the messages after the upgrade.
SELECT :'version' ^@ '0.2.' AS is_0_2, v >= '{0,4}' AS since_0_4, v >= '{0,5}' AS since_0_5, v >= '{0,6}' AS since_0_6,
    v >= '{0,18}' AS since_0_18, v >= '{0,19}' AS since_0_19
FROM CAST(string_to_array(:'version', '.') AS integer[]) AS v \gset

SET inbox.autocommit_guard = off;     -- each claim stands for a message whose work has succeeded
SELECT inbox_grant('monitor', 'monitor'), inbox_grant('operator', 'operator');

\if :since_0_4
-- Packed claims. One has an attribute, and one is given back.
SELECT inbox_claim('archive', n::text) FROM generate_series(1, 20) AS n;
SELECT inbox_annotate('archive', '1', '{"trace": 1}');
UPDATE inbox_setting SET value = '0' WHERE name = 'claim_table_size';
SELECT $$SELECT inbox_claim('other', gen_random_uuid())$$, 'SELECT inbox_housekeeping()' FROM generate_series(1, 12) \gexec
UPDATE inbox_setting SET value = '128 MB' WHERE name = 'claim_table_size';
SELECT inbox_release('archive', '2');
\endif

-- A claim in each table of the ring.
\if :is_0_2
\set week_passes 'UPDATE inbox_claim_ring SET (current_since, sealed_at_0) = (now() - interval ''7 days'', ''2000-01-01'')'
\else
\set week_passes 'UPDATE inbox_claim_ring SET (sealed_at, oldest_sealed_at) = (now() - interval ''7 days'', ''2000-01-01'')'
\endif
SELECT inbox_claim('billing', 'first');
:week_passes;
SELECT inbox_housekeeping();
SELECT inbox_claim('billing', 'second');
:week_passes;
SELECT inbox_housekeeping();
SELECT inbox_claim('billing', 'third');

-- A failure that a resend has resolved, and one that a retry has.
SELECT inbox_fail('billing', id, NULL, 'busy', '0', 'x') FROM unnest('{resolved,retried}'::text[]) AS id;
SELECT inbox_claim('billing', 'resolved');
SELECT inbox_next(consumers => '{billing}');

\ir ../support/filled-before.sql

-- Dead letters of a plain consumer that an operator has retried and skipped.
SELECT inbox_fail('sms', id, payload => convert_to(id, 'UTF8')) FROM unnest('{again,dropped}'::text[]) AS id;
SELECT inbox_retry(id) FROM sequenced_message WHERE idempotence_id = 'again';
SELECT inbox_skip(id) FROM sequenced_message WHERE idempotence_id = 'dropped';

\if :since_0_5
\ir protocol-before.sql
\ir converted-before.sql

-- A message arrives while a handler has its context, so it is INCOMING.
SELECT inbox_put('line', 'handled', 'busy', 'handled');
BEGIN;
SELECT inbox_take('line', 'handled', 'busy', 'handled'), inbox_done();
\! psql --no-psqlrc --quiet --output=/dev/null --command="SELECT inbox_put('line', 'incoming', 'busy', 'incoming')"
COMMIT;

-- A message of an unknown type. Before 0.18.0, it could fail again in another sequence.
SELECT inbox_record_failure('kept', 'stray', 'stray', 'stray', type => 'undeclared');
\if :since_0_18
\else
SELECT inbox_fail('undeclared', 'stray', inbox_sequence('wide', 'stray'), payload => 'stray');
\endif

-- An invalid message, a tombstone, and a skipped position of a stream.
SELECT inbox_record_failure('odd', '', payload_text => 'invalid');
SELECT inbox_put('odd', 'tombstone', NULL, NULL);
SELECT inbox_record_failure('account', 'skipped', 'b', 'x', "position" => 1, max_attempts => 1);
SELECT inbox_skip(id) FROM inbox_dead_letters WHERE idempotence_id = 'skipped';
\endif

\if :since_0_6
SELECT inbox_postpone('paused', 'postponed', payload_text => 'postponed', delay => '0');
SELECT inbox_pause('paused');
\endif

\if :since_0_18
SELECT inbox_record_failure('audited', 'kept', payload_text => 'evidence', error => 'refused', max_attempts => 1);
SELECT inbox_skip(id, 'a test order', keep_payload => true, skipped_by => 'on call')
FROM inbox_dead_letters WHERE message_type = 'audited';
\endif

\if :since_0_19
-- Two sequences share a type. The second keeps an earlier type of its own, and has a dead letter of the shared one.
SELECT inbox_declare_sequence('tracking', ordering => 'arrival', messages => '[{"type": "parcel"}]');
SELECT inbox_declare_sequence('invoicing', ordering => 'arrival', messages => '[{"type": "fee"}]');
SELECT inbox_take('tracking', 'tracked', 'p', 'x', 'parcel'), inbox_take('invoicing', 'charged', 'p', 'x', 'fee'), inbox_done();
SELECT inbox_declare_sequence('invoicing', messages => '[{"type": "fee"}, {"type": "parcel"}]');
SELECT inbox_take('invoicing', 'invoiced', 'p', 'x', 'parcel'), inbox_done();
SELECT inbox_record_failure('invoicing', 'tracked', 'q', 'x', type => 'parcel', max_attempts => 1);

-- A note of an offset that is older than any retention.
SELECT inbox_note_offsets('tracking', '{parcels-0@7}');
UPDATE inbox_offset_note SET first_noted_at = now() - interval '10 years';
\endif

-- The test moves all times forward by the age of the dump.
CREATE TABLE public.recorded AS SELECT :'version' AS version, clock_timestamp() AS at;
CREATE VIEW public.report AS SELECT idempotence_id, attempts FROM inbox_dead_letters;
