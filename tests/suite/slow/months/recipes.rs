//! The recipes of the manual that claim a message, change an ordering, erase a context and retire a consumer.

use std::thread;

use inbox_test_support::{inbox::Session as Claimer, retention::pack};

use super::{manual, recipes};
use crate::editions::in_sampled_editions;

const ARRIVAL: &str = "SELECT inbox_declare_sequence('billing', '90 days', ordering => 'arrival')";
const POSITION: &str = "SELECT inbox_declare_sequence('billing', ordering => 'position')";
const TYPED: &str = r#"SELECT inbox_declare_sequence('billing', ordering => 'arrival', messages => '[{"type": "a"}]')"#;
const CONDITIONS: &str = r#"SELECT inbox_declare_sequence('billing', ordering => 'conditions', messages => '[{"type": "a"}]')"#;

/// Each kind of consumer, and a context for it.
const KINDS: [(&str, &str); 5] = [
    ("", "NULL"),
    (ARRIVAL, "'c'"),
    (POSITION, "'c'"),
    (TYPED, "'c'"),
    (CONDITIONS, "'c'"),
];

/// Returns the block that deletes the instances, and the one that drops the declaration.
fn retirement() -> [String; 2] {
    let page = manual("changing.md");
    let blocks = recipes(&page, "## Retire a consumer").map(str::to_owned);
    Vec::from_iter(blocks).try_into().unwrap()
}

#[test]
fn no_message_waits_for_the_manuals_claim_with_an_instance() {
    let page = manual("claim-and-fail.md");
    let script = String::from_iter(recipes(&page, "## With a type and a sequence"));
    let (until_the_work_fails, _) = script.split_once("ROLLBACK TO").unwrap();
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[until_the_work_fails, "COMMIT"]);
        session.expect("SELECT count(*) FROM inbox_claims", "1");
        // The context's other messages arrive.
        session.run(
            "SELECT inbox_put(name, message_type, context_id, 'x', message_type)
             FROM sequence_instance JOIN sequence_message_type ON sequence_name = name
             WHERE message_type NOT IN (SELECT id1 FROM inbox_claims)",
        );
        let sequence = session.rows("SELECT name FROM sequence_instance").concat();
        session.drain(&sequence);
        session.expect("SELECT idempotence_id, waits_for FROM inbox_messages", "");
    });
}

#[test]
fn g1_a_stream_keeps_its_ids_when_its_ordering_changes() {
    let messages = [
        r#"'billing', 'm1', 'c', 'x', type => 'a', "position" => 1"#,
        r#"'billing', 'm2', 'c', 'x', type => 'a', "position" => 2"#,
    ];
    for (old, new) in [
        (POSITION, ARRIVAL),
        (POSITION, CONDITIONS),
        (ARRIVAL, POSITION),
    ] {
        in_sampled_editions(|edition| {
            let session = &mut edition.session(&[old]);
            session.process(messages[0]);
            pack(&mut Claimer::new(&session.database));
            session.dead_letter(messages[1]);
            let error = session.expect_error(new, "55006");
            assert!(
                error
                    .hint()
                    .unwrap()
                    .contains("retire it, and declare the same name")
            );
            session.expect("SELECT inbox_skip(id) FROM inbox_messages", "t");
            retirement().iter().for_each(|block| session.run(block));
            session.run(new);
            for message in messages {
                if new == POSITION {
                    session.expect_error(&format!("SELECT inbox_put({message})"), "22023");
                } else {
                    session.decline(message);
                }
            }
            session.expect("SELECT count(*) FROM inbox_messages", "0");
        });
    }
}

#[test]
fn g1_a_sequence_that_ends_keeps_its_saved_ids_when_its_ordering_changes() {
    let page = manual("changing.md").replace("'order'", "'billing'");
    let [save, restore] = [0, 1].map(|n| recipes(&page, "## Change the ordering").nth(n).unwrap());
    let declare = |ordering: &str| {
        let is_final = ordering == "position";
        format!(
            r#"SELECT inbox_declare_sequence('billing', ordering => '{ordering}', recording_until => 'infinity',
                messages => '[{{"type": "a"}}, {{"type": "b", "final": {is_final}}}]')"#
        )
    };
    let [first, second] = [
        "'billing', '7', 'c', 'x', 'a', 1",
        "'billing', '7', 'c', 'x', 'b', 2",
    ];
    for (old, new) in [("conditions", "position"), ("position", "conditions")] {
        in_sampled_editions(|edition| {
            let session = &mut edition.session(&[&declare(old)]);
            session.process(first);
            session.run(save);
            retirement().iter().for_each(|block| session.run(block));
            session.run(&declare(new));
            session.run(restore);
            session.decline(first);
            session.process(second);
            session.expect("SELECT * FROM inbox_check()", "");
        });
    }
}

#[test]
fn erasing_a_context_includes_its_invalid_messages() {
    let page = manual("recipes.md");
    let erase = recipes(&page, "## Erase one person's data").nth(1).unwrap();
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[&POSITION.replace("billing", "cart")]);
        session.process("'cart', 'reused', 'c8', 'Ada', NULL, 1");
        session.dead_letter(r#"'cart', NULL, 'c9', 'Bob', "position" => 1"#);
        let messages = [
            ("'valid'", 2),
            ("'reused'", 3),
            ("NULL", 4),
            ("'misplaced'", 0),
        ]
        .map(|(id, position)| format!(r#"'cart', {id}, 'c8', 'Ada', "position" => {position}"#));
        for message in &messages {
            session.dead_letter(message);
        }
        // Those that an operator has kept are erased too, and that of another person is not.
        session.expect(
            "SELECT inbox_skip(id, 'asked by Ada', true) FROM sequenced_message
             WHERE idempotence_id = 'valid' OR invalid ->> 'id' = 'reused' OR invalid ->> 'context' = 'c9'",
            "t t t",
        );
        session.run(erase);
        for message in &messages {
            session.decline(message);
        }
        session.expect(
            "SELECT encode(payload, 'escape') FROM sequenced_message WHERE num_nonnulls(payload, last_error, skip_reason) > 0",
            "Bob",
        );
    });
}

#[test]
fn a_retired_consumer_leaves_nothing_behind() {
    let [delete, drop] = retirement();
    for (declaration, context) in KINDS {
        in_sampled_editions(|edition| {
            let session = &mut edition.session(&[declaration]);
            session.process(&format!("'billing', 'm1', {context}, 'x', 'a', 1"));
            session.run("SELECT inbox_pause('billing')");
            session.put(&format!("'billing', 'm2', {context}, 'x', 'a', 2"));
            session.run("SELECT inbox_grant('pg_monitor', 'operator'); SET ROLE pg_monitor");
            session.expect_error(&delete, "P0001");
            session.expect("SELECT inbox_skip(id) FROM inbox_messages", "t");
            session.run(&delete);
            session.run(&drop);
            session.expect(
                "SELECT name FROM inbox_metrics() WHERE labels::text ~ 'billing'",
                "",
            );
            session.run("RESET ROLE");
            for _ in 0..4 {
                session.housekeep();
                session.let_time_pass("100 days");
            }
            session.expect(
                "SELECT name FROM sequence_type UNION SELECT name FROM sequence_instance
                 UNION SELECT sequence_name FROM sequence_former_type UNION SELECT id1 FROM inbox_claims
                 UNION SELECT message_type FROM sequenced_message UNION SELECT name FROM inbox_consumers",
                "",
            );
        });
    }
}

#[test]
fn retiring_commits_in_batches_blocks_no_other_consumer_and_spares_a_late_message() {
    let [delete, _] = retirement();
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[POSITION, &POSITION.replace("billing", "other")]);
        session
            .run("SELECT inbox_sequence('billing', n::text) FROM generate_series(1001, 2010) AS n");
        let (mut late, mut operator) = (session.another(), session.another());
        late.run("BEGIN");
        late.put("'billing', 'late', '2005', 'x', NULL, 1");
        operator.run("RESET lock_timeout");
        let pid = operator
            .number("SELECT pg_backend_pid()")
            .try_into()
            .unwrap();
        let block = delete.clone();
        let retiring = thread::spawn(move || operator.expect_error(&block, "P0001"));
        session
            .database
            .wait_until_blocked(pid, || retiring.is_finished());
        session.expect("SELECT count(*) FROM sequence_instance", "10");
        session.process("'other', 'm1', 'c', 'x', NULL, 1");
        late.run("COMMIT");
        retiring.join().unwrap();

        assert_eq!(session.drain("billing"), "late");
        session.run(&delete);
        session.expect("SELECT name FROM sequence_instance", "other");
    });
}
