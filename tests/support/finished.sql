-- The history of an inbox that has run for months. One context of each kind goes through the public functions, and
-- `CALL add_finished(kind, count)` copies its rows. The copies are named like tidy-4711. Run housekeeping afterwards.
--
--     tidy        an order that was complete at once
--     reviewed    one that got an optional message a week later. Only that claim still keeps it
--     unshipped   one that was paid after three days, and has expired. The payment's claim keeps it
--     orphan      one that has expired without its first message. Its two dead letters keep it
--     abandoned   one that was only placed, and is still open
--     early       one that is open, and whose two messages still wait for the first
--     account     a context of a position stream, which stays open for ever
--     gapped      one whose second position waits for the first

SELECT inbox_declare_sequence('order', '14 days', '[
    {"type": "placed"},
    {"type": "paid", "releaseCondition": {"predecessor": "placed"}},
    {"type": "shipped", "releaseCondition": {"predecessor": "paid"}},
    {"type": "reviewed", "releaseCondition": {"predecessor": "shipped"}, "optional": true}]');
SELECT inbox_declare_sequence('account', ordering => 'position');

-- Delivers messages of an order, and lets some days pass for it.
CREATE PROCEDURE live(context text, types text[], days integer) LANGUAGE plpgsql AS $$
DECLARE
    age      interval := make_interval(days => days);
    type     text;
    instance bigint;
BEGIN
    FOREACH type IN ARRAY types LOOP
        IF inbox_take('order', context, context, type => type, payload_text => '{}') THEN
            PERFORM inbox_done();
        END IF;
    END LOOP;
    UPDATE sequence_instance
    SET created_at = created_at - age, closed_at = closed_at - age, retain_until = retain_until - age
    WHERE name = 'order' AND context_id = context RETURNING id INTO instance;
    UPDATE sequential_inbox_idempotence SET created_at = created_at - age, processed_at = processed_at - age
    WHERE sequence_instance_id = instance;
END $$;

CALL live('orphan', '{paid, shipped}', 15);
SELECT inbox_housekeeping();
CALL live('tidy', '{placed, paid, shipped}', 1);
CALL live('reviewed', '{placed, paid, shipped}', 7);
CALL live('reviewed', '{reviewed}', 8);
CALL live('unshipped', '{placed}', 3);
CALL live('unshipped', '{paid}', 12);
CALL live('abandoned', '{placed}', 1);
CALL live('early', '{paid, shipped}', 1);
SELECT inbox_take('account', 'account', 'account', "position" => 1, payload_text => '{}'), inbox_done();
SELECT inbox_take('account', 'gapped', 'gapped', "position" => 2, payload_text => '{}');

-- The instances as they were before housekeeping saw that they must be kept.
CREATE TABLE originals AS
SELECT i.id, i.name, i.context_id, i.state::text, i.created_at, i.closed_at,
    coalesce(s.retain_until, 'infinity') AS retain_until, i.next_position
FROM sequence_instance i JOIN inbox_sequences s USING (id);
CREATE SEQUENCE copies;

CREATE PROCEDURE add_finished(kind text, count integer) LANGUAGE sql AS $$
    WITH original AS (SELECT * FROM originals WHERE context_id = kind),
    instances AS (
        INSERT INTO sequence_instance (name, context_id, state, created_at, closed_at, retain_until, next_position)
        SELECT name, kind || '-' || nextval('copies'), state, created_at, closed_at,
            retain_until + n * interval '1 ms', next_position
        FROM original, generate_series(1, count) AS n
        RETURNING id, context_id),
    claims AS (
        INSERT INTO sequential_inbox_idempotence
            (message_type, idempotence_id, sequence_instance_id, created_at, processed_at)
        SELECT c.message_type, i.context_id, i.id, c.created_at, c.processed_at
        FROM instances i, sequential_inbox_idempotence c WHERE c.sequence_instance_id = (SELECT id FROM original))
    INSERT INTO sequenced_message (message_type, idempotence_id, sequence_instance_id, position, state, last_error,
        rejected, rejected_because, payload)
    SELECT m.message_type, i.context_id, i.id, m.position, m.state, m.last_error,
        m.rejected, m.rejected_because, m.payload
    FROM instances i, sequenced_message m WHERE m.sequence_instance_id = (SELECT id FROM original)
$$;
