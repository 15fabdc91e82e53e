-- A changed retention, and instances that outlive theirs (G8, G9). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- In an UPDATE, Citus refuses arithmetic that depends on the session's time zone.
CREATE PROCEDURE pass(duration interval) LANGUAGE plpgsql AS $$
BEGIN
    UPDATE sequenced_message SET state_changed_at = timezone('UTC', timezone('UTC', state_changed_at) - duration);
    UPDATE sequence_instance SET retain_until = timezone('UTC', timezone('UTC', retain_until) - duration)
    WHERE context_id >= 'a';
    UPDATE sequential_inbox_idempotence SET created_at = timezone('UTC', timezone('UTC', created_at) - duration),
        processed_at = timezone('UTC', timezone('UTC', processed_at) - duration);
END $$;
CREATE PROCEDURE retain(duration interval) LANGUAGE plpgsql AS $$
DECLARE
    types jsonb := (SELECT messages FROM sequence_type WHERE name = 'steps');
BEGIN
    PERFORM inbox_declare_sequence('steps', duration, types);
END $$;
CREATE PROCEDURE housekeep(batch_size integer = 1000) LANGUAGE sql AS $$ SELECT inbox_housekeeping(batch_size) $$;
CREATE VIEW days_left AS
SELECT format('%s: %s, ends in %s days, next look in %s', s.context_id, s.state,
    round(extract(epoch FROM s.retain_until - now()) / 86400), round(extract(epoch FROM i.retain_until - now()) / 86400))
FROM inbox_sequences s JOIN sequence_instance i USING (id) WHERE s.context_id >= 'a' ORDER BY s.context_id;
SAVEPOINT clean;

-- A late claim keeps its instance, until it expires or the retention is lowered.
SELECT takes('steps', 'a1 b1 c1');
CALL pass('7 days'); SELECT takes('steps', 'c2');
CALL pass('8 days'); CALL housekeep(); TABLE days_left;
SAVEPOINT kept;
CALL pass('5 days'); CALL housekeep(); TABLE days_left;
CALL pass('1 day 1 hour'); SELECT removed FROM inbox_housekeeping();
ROLLBACK TO kept;
CALL retain('9 days'); CALL housekeep(); TABLE days_left;
CALL retain('7 days'); SELECT removed FROM inbox_housekeeping();
ROLLBACK TO clean;

-- A dead letter keeps its instance, until dead_letter_retention is lowered,
SELECT takes('steps', 'b1');
CALL pass('15 days'); CALL housekeep(); CALL pass('2 days'); TABLE days_left;
SAVEPOINT kept;
UPDATE inbox_setting SET value = '1 day' WHERE name = 'dead_letter_retention';
SAVEPOINT lowered;
SELECT removed FROM inbox_housekeeping();
ROLLBACK TO lowered;
CALL retain('20 days'); CALL housekeep(); TABLE days_left;
ROLLBACK TO kept;
-- or it was skipped and has expired,
SELECT inbox_skip(row_of('steps', 'b1'));
CALL pass('29 days'); CALL housekeep(); TABLE days_left;
CALL pass('2 days'); SELECT removed FROM inbox_housekeeping();
ROLLBACK TO kept;
-- or it was processed and its claim has expired.
SELECT inbox_force(row_of('steps', 'b1')), works('steps');
CALL pass('13 days'); CALL housekeep(); TABLE days_left;
CALL pass('2 days'); SELECT removed FROM inbox_housekeeping();
ROLLBACK TO clean;

-- A declaration does not reach the instances behind these 1,100. Some are as an older version has left them.
SELECT count(inbox_sequence('steps', n::text)) FROM generate_series(1, 1100) AS n;
SELECT takes('steps', 'b1', 'waits'), takes('steps', 'b2', 'waits-old'), closes('steps', 'empty');
SELECT takes('steps', 'a4', 'reopened');
UPDATE sequence_instance SET state = 'CLOSED' WHERE context_id = 'reopened';     -- as if b and c were optional
UPDATE sequence_instance SET retained_for = NULL WHERE context_id = 'waits-old';
CALL retain('30 days'); TABLE days_left;
SAVEPOINT raised;
-- They neither expire nor go at their old date.
CALL pass('15 days'); SELECT expired, removed FROM inbox_housekeeping(10); TABLE days_left;
ROLLBACK TO raised;
-- A second change finds instances of both earlier retentions: new, completed and reopened ones.
SELECT takes('steps', 'a3', 'new'), takes('steps', 'a1', 'waits'), works('steps'), takes('steps', 'c1', 'waits');
SELECT takes('steps', 'c4', 'reopened');
SET client_min_messages = notice;
CALL retain('5 days'); TABLE days_left;
-- Housekeeping does the rest. It starts again in a restored dump, which may lack the cursor.
DELETE FROM _inbox_retention_cursor;
SELECT more FROM inbox_housekeeping();
SELECT more FROM inbox_housekeeping();
TABLE days_left;
ROLLBACK;
