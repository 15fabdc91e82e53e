//! The recipes of the manual that change an ordering, erase a context and retire a consumer.

use inbox_test_support::{inbox::Session as Claimer, retention::pack};

use super::{manual, recipes};
use crate::editions::in_both_editions;

const ARRIVAL: &str = "SELECT inbox_declare_sequence('billing', '90 days', ordering => 'arrival')";
const POSITION: &str = "SELECT inbox_declare_sequence('billing', ordering => 'position')";
const TYPED: &str = r#"SELECT inbox_declare_sequence('billing', ordering => 'arrival', messages => '[{"type": "a"}]')"#;
const CONDITIONS: &str =
    r#"SELECT inbox_declare_sequence('billing', messages => '[{"type": "a"}]')"#;

/// Each kind of consumer, and a context for it.
const KINDS: [(&str, &str); 5] = [
    ("", "NULL"),
    (ARRIVAL, "'c'"),
    (POSITION, "'c'"),
    (TYPED, "'c'"),
    (CONDITIONS, "'c'"),
];

fn recipe(heading: &str) -> String {
    let pages = manual("recipes.md") + &manual("administration.md");
    recipes(&pages, heading).next().unwrap().to_owned()
}

/// The first two rows of the table in docs/sequences.md.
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
        in_both_editions(|edition| {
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
            session.run(&recipe("## Retire a consumer"));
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
fn erasing_a_context_includes_its_invalid_messages() {
    let page = manual("recipes.md");
    let erase = recipes(&page, "## Erase one person's data").nth(1).unwrap();
    in_both_editions(|edition| {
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
        session.run(erase);
        for message in &messages {
            session.decline(message);
        }
        session.expect(
            "SELECT encode(payload, 'escape') FROM sequenced_message WHERE num_nonnulls(payload, last_error) > 0",
            "Bob",
        );
    });
}

#[test]
fn a_retired_consumer_leaves_nothing_behind() {
    let retire = recipe("## Retire a consumer");
    for (declaration, context) in KINDS {
        in_both_editions(|edition| {
            let session = &mut edition.session(&[declaration]);
            session.process(&format!("'billing', 'm1', {context}, 'x', 'a', 1"));
            session.run("SELECT inbox_pause('billing')");
            session.put(&format!("'billing', 'm2', {context}, 'x', 'a', 2"));
            session.run("SELECT inbox_grant('pg_monitor', 'operator'); SET ROLE pg_monitor");
            session.expect_error(&retire, "P0001");
            session.expect("SELECT inbox_skip(id) FROM inbox_messages", "t");
            session.run(&retire);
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
