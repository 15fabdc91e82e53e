-- Processes what store.sql has stored, after the upgrade, with the roles that the dump has granted access.
SELECT v >= '{0,4}' AS since_0_4, v >= '{0,5}' AS since_0_5, v >= '{0,6}' AS since_0_6, v >= '{0,18}' AS since_0_18,
    v >= '{0,19}' AS since_0_19
FROM public.recorded, CAST(string_to_array(version, '.') AS integer[]) AS v \gset

SET ROLE monitor;
DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM inbox_check()), 'there are contradictions'; END $$;
DO $$
BEGIN
    ASSERT has_column_privilege('sequenced_message', 'state', 'SELECT'), 'a monitor has lost its access';
    ASSERT NOT has_column_privilege('sequenced_message', 'payload', 'SELECT'), 'a monitor can read payloads';
    ASSERT has_function_privilege('public', 'inbox_done()', 'EXECUTE'), 'a handler cannot change its role';
END $$;

SET ROLE inbox_consumer;
DO $$
BEGIN
    ASSERT true <> ALL (inbox_claim_batch('billing', '{first,second,third,resolved,retried}')), 'a claim is lost';
    ASSERT inbox_claim('billing', 'new'), 'a new id is a duplicate';
    ASSERT (SELECT payload FROM inbox_next(consumers => '{sms}')) = 'again', 'an operator''s retry is lost';
    ASSERT NOT inbox_claim('sms', 'dropped'), 'a skipped message runs';
    ASSERT NOT has_function_privilege('inbox_release(text, text)', 'EXECUTE'), 'a consumer has become an operator';
END $$;

\if :since_0_4
DO $$
BEGIN
    ASSERT ARRAY(SELECT n FROM generate_series(1, 20) AS n WHERE inbox_claim('archive', n::text)) = '{2}',
        'a packed claim is lost, or was not given back';
    ASSERT (SELECT attributes FROM inbox_lookup('archive', '1')) = '{"trace": 1}', 'an attribute is lost';
END $$;
\endif

\if :since_0_5
\ir protocol-after.sql

SELECT pg_temp.expect('kept', 'first,second'), pg_temp.expect('wide', '1,2,3,4,5'), pg_temp.expect('shut', 'stuck');
DO $$
BEGIN
    PERFORM inbox_put('loose', '42', NULL, '42', 'read');
    ASSERT false, 'another type has taken the id';
EXCEPTION
    WHEN invalid_parameter_value THEN NULL;
END $$;
SELECT pg_temp.expect('loose', '42');

DO $$
BEGIN
    ASSERT (SELECT payload IS NULL AND inbox_take('odd', id, NULL, NULL) FROM inbox_poll('odd')), 'a tombstone is lost';
    PERFORM inbox_done();
    ASSERT NOT inbox_take('account', 'skipped', 'b', 'x', "position" => 1), 'a skipped message runs';
    ASSERT (SELECT count(*) FILTER (WHERE inbox_skip(id)) FROM sequenced_message
        WHERE invalid IS NOT NULL AND payload IN ('invalid', 'stray')) = 2, 'an invalid message is lost';
END $$;
\endif

\if :since_0_6
SELECT pg_temp.expect('paused', '');
SELECT inbox_resume('paused');
SELECT pg_temp.expect('paused', 'postponed');
\endif

\if :since_0_18
DO $$
BEGIN
    ASSERT (SELECT (state, payload, last_error, skipped_by, skip_reason)::text FROM sequenced_message
        WHERE message_type = 'audited') = ('SKIPPED', 'evidence'::bytea, 'refused', 'on call', 'a test order')::text,
        'the evidence of a skipped message is lost';
END $$;
\endif

\if :since_0_19
DO $$
BEGIN
    ASSERT NOT inbox_take('tracking', 'tracked', 'p', 'x', 'parcel') AND NOT inbox_take('invoicing', 'charged', 'p', 'x', 'fee')
        AND NOT inbox_take('invoicing', 'invoiced', 'p', 'x', 'parcel'), 'the claim of a sequence that shares types is lost';
    ASSERT inbox_take('tracking', 'invoiced', 'p', 'x', 'parcel'), 'a sequence has got the id of another one';
    PERFORM inbox_done();
    ASSERT (SELECT state FROM inbox_lookup('invoicing', 'tracked')) = 'FAILED', 'the dead letter of a shared type is lost';
    PERFORM inbox_skip(message_id) FROM inbox_lookup('invoicing', 'tracked');
    ASSERT inbox_check_replay('tracking', '{parcels-0@6}', '{1}', '{forgotten}', '{p}', '{parcel}') ~ 'the offset 7',
        'the note of an offset is lost';
END $$;
\endif

-- A new sequence can share the types of any release, and begins without their ids.
RESET ROLE;
BEGIN;
SET LOCAL client_min_messages = warning;
CREATE TEMPORARY TABLE old_claim AS
SELECT t.sequence_name, c.id1, c.id2 FROM inbox_claims c JOIN sequence_message_type t ON t.message_type = c.id1
WHERE c.kind = 'sequence';
SELECT inbox_declare_sequence('newcomer', ordering => 'arrival', messages => jsonb_agg(DISTINCT jsonb_build_object('type', id1)))
FROM old_claim;
DO $$
BEGIN
    ASSERT (SELECT bool_and(inbox_claim(id1, id2, inbox_sequence('newcomer', 'c'))) FROM old_claim), 'a new sequence has old ids';
    ASSERT (SELECT bool_and(inbox_type(sequence_name, id1) = id1) FROM old_claim), 'an old sequence has lost its ids';
END $$;
ROLLBACK;

DO $$ BEGIN ASSERT EXISTS (SELECT FROM public.report WHERE idempotence_id = 'failed'), 'a user''s view is empty'; END $$;
\ir ../support/filled-after.sql

SET ROLE operator;
CALL inbox_run_housekeeping();
DO $$ BEGIN ASSERT NOT inbox_claim('billing', 'third'), 'housekeeping has deleted a young claim'; END $$;
