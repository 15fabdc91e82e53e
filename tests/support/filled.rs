//! An inbox with messages in every state, for tests that move it: by a dump, by replication, or to another version (G8, G13).

use std::collections::BTreeMap;

use crate::{
    inbox::Session,
    retention::{claim, pack, rotate, rotations},
};

/// The role that [`fill`] grants access as a consumer. It must exist.
pub const CONSUMER_ROLE: &str = "inbox_consumer";

/// Stores a message in each state, with both orderings. The ring has been rotated twice before.
const FILL: &str = r#"
    SELECT inbox_grant('inbox_consumer', 'consumer');
    SELECT inbox_annotate('billing', 'second', '{"trace": 1.50, "é": "🙈"}');
    SELECT inbox_fail('billing', 'dead', error => 'it''s "broken"
for good', payload => 'dead');
    SELECT inbox_fail('billing', 'later', NULL, 'busy', '1 hour', '\x00ff', '\x01', '{"a": []}');
    SELECT inbox_declare_sequence('orders', '14 days', '[{"type": "placed"}, {"type": "noted", "optional": true},
        {"type": "paid", "releaseCondition": {"predecessor": "placed"}}]', recording_until => '2020-01-01');
    SELECT inbox_declare_sequence('steps', '1 mon 2 days', '[{"type": "step"}]', 'position', 'skip', expiry_grace => '1 day');
    SELECT inbox_receive('placed', 'done', 'done'), inbox_receive('paid', 'done', 'done');
    SELECT inbox_receive('paid', id, id, convert_to(id, 'UTF8'))
        FROM unnest('{waiting,ready,skipped,forced}'::text[]) AS id;
    SELECT inbox_receive('placed', 'ready', 'ready');
    SELECT inbox_skip(id) FROM sequenced_message WHERE idempotence_id = 'skipped';
    SELECT inbox_force(id) FROM sequenced_message WHERE idempotence_id = 'forced';
    SELECT inbox_fail('noted', 'failed', inbox_sequence('orders', 'failed'), 'broken', payload => 'failed');
    SELECT inbox_claim('other', 'claimed', inbox_sequence('orders', 'claimed'));
    SELECT inbox_receive('step', 'step ' || n, 'steps', convert_to('step ' || n, 'UTF8'), "position" => n)
        FROM unnest('{1,3,4}'::bigint[]) AS n;
    SELECT inbox_force(id) FROM sequenced_message WHERE idempotence_id = 'step 4';
    SELECT inbox_next(inbox_sequence('steps', 'steps'))"#;

/// Fails if something of this is lost.
const GO_ON: &str = r#"DO $$
DECLARE
    highest bigint := (SELECT max(id) FROM sequence_instance);
BEGIN
    ASSERT (SELECT count(*) FROM inbox_check()) = 0, 'there are contradictions';
    ASSERT inbox_sequence('orders', 'new') > highest, 'ids do not go on';
    ASSERT (SELECT payload FROM inbox_next(inbox_sequence('orders', 'ready'))) = 'ready'
        AND (SELECT payload FROM inbox_next(inbox_sequence('orders', 'forced'))) = 'forced', 'a ready message is lost';
    ASSERT (SELECT bool_and(decision = 'duplicate') FROM unnest('{placed,paid,paid,paid,paid,paid,step,step}'::text[],
                '{done,done,waiting,ready,skipped,forced,step 1,step 4}'::text[]) AS m (type, id),
            inbox_receive(type, id, CASE type WHEN 'step' THEN 'steps' ELSE 'new' END, "position" => substring(id FROM '[0-9]')::bigint)),
        'a sequenced claim is lost';
    ASSERT (SELECT released FROM inbox_receive('placed', 'p', 'waiting'))
        AND (SELECT payload FROM inbox_next(inbox_sequence('orders', 'waiting'))) = 'waiting', 'a waiting message is lost';
    ASSERT (SELECT released FROM inbox_receive('step', 'step 2', 'steps', "position" => 2))
        AND (SELECT payload FROM inbox_next(inbox_sequence('steps', 'steps'))) = 'step 3'
        AND (SELECT decision FROM inbox_receive('step', 'step 5', 'steps', "position" => 5)) = 'process', 'a position is lost';
    ASSERT (SELECT array_agg(idempotence_id ORDER BY id) FROM inbox_dead_letters) = '{dead,failed}', 'a dead letter is lost';
    UPDATE sequenced_message SET next_attempt_at = now() WHERE idempotence_id = 'later';
    ASSERT (SELECT (attempts, payload, message_key, headers) = (1, '\x00ff'::bytea, '\x01'::bytea, '{"a": []}'::jsonb)
            FROM inbox_next(consumers => '{billing}')), 'a retry is lost';
    ASSERT (SELECT count(*) FROM inbox_check()) = 0, 'there are new contradictions';
END $$"#;

/// Fills the inbox.
pub fn fill(session: &mut Session) {
    for id in ["first", "second"] {
        assert!(claim(session, id));
        rotate(session);
    }
    assert!(claim(session, "third"));
    session.run(FILL);
}

/// Checks that an inbox goes on as if nothing had happened since [`fill`].
#[track_caller]
pub fn goes_on(session: &mut Session) {
    assert_eq!(rotations(session), 2);
    for id in ["first", "second", "third"] {
        assert!(!claim(session, id), "{id}");
    }
    session.run(GO_ON);
    let retention = "SELECT _inbox_ring_retention()::text";
    assert_eq!(session.value::<String>(retention, &[]), "1 mon 2 days");
    session.run("UPDATE sequence_type SET retention = '14 days' WHERE name = 'steps'");
    rotate(session);
    assert!(claim(session, "first"), "its retention is over");
    assert!(!claim(session, "second") && !claim(session, "third"));
    session.run(&format!("SET ROLE {CONSUMER_ROLE}"));
    assert!(claim(session, "by the consumer"));
    session
        .query("SELECT inbox_release('billing', 'third')", &[])
        .expect_err("it has no access");
    session.run("RESET ROLE");
    pack(session);
    let rows = "SELECT count(*) FROM _inbox_plain_claim WHERE consumer = 'billing' AND place < 3";
    assert_eq!(session.value::<i64>(rows, &[]), 0, "all are packed");
    assert!(!claim(session, "second") && !claim(session, "third"));
}

/// Returns what belongs into a dump, by table and sequence. Without the extension, that is all tables of the current schema.
pub fn contents(session: &mut Session) -> BTreeMap<String, String> {
    let relations = session
        .query(
            "SELECT c.oid::regclass::text, c.relkind = 'S', d.condition
             FROM pg_extension, unnest(extconfig, extcondition) AS d (relation, condition) JOIN pg_class c ON c.oid = relation
             WHERE extname = 'sequential_inbox'
             UNION ALL SELECT oid::regclass::text, relkind = 'S', '' FROM pg_class
             WHERE relnamespace = quote_ident(current_schema())::regnamespace AND relkind IN ('r', 'S')
               AND NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'sequential_inbox')",
            &[],
        )
        .expect("the tables of the inbox");
    let read = |row: postgres::Row| {
        let (name, is_sequence, condition): (String, bool, String) =
            (row.get(0), row.get(1), row.get(2));
        let text = if is_sequence {
            "last_value::text"
        } else {
            "string_agg(r::text, ' ' ORDER BY r::text)"
        };
        let stored: Option<String> =
            session.value(&format!("SELECT {text} FROM {name} AS r {condition}"), &[]);
        (name, stored.unwrap_or_default())
    };
    relations.into_iter().map(read).collect()
}
