//! The recipes of the manual that rename and retire the consumer `billing` (G12).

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

#[test]
fn g12_a_renamed_consumer_knows_its_messages() {
    for (declaration, context) in [("", "NULL"), (ARRIVAL, "NULL"), (ARRIVAL, "'c'")] {
        in_both_editions(|edition| {
            let session = &mut edition.session(&[declaration]);
            let message =
                |consumer: &str, id: &str| format!("'{consumer}', '{id}', {context}, 'x'");
            session.process(&message("billing", "taken"));
            session.put(&message("billing", "put"));
            assert_eq!(session.drain("billing"), "put");
            session.dead_letter(&message("billing", "skipped"));
            session.expect("SELECT inbox_skip(id) FROM inbox_dead_letters", "t");
            session.run("SELECT inbox_grant('pg_monitor', 'operator'); SET ROLE pg_monitor");
            session.run(&recipe("## Rename a consumer"));
            for id in ["taken", "put", "skipped"] {
                session.decline(&message("invoicing", id));
                session.expect(
                    &format!("SELECT count(*) FROM inbox_lookup('invoicing', '{id}')"),
                    "1",
                );
            }
            session.process(&message("invoicing", "new"));
            session.expect("SELECT count(*) FROM inbox_messages", "0");
        });
    }
}

#[test]
fn g12_a_rename_that_would_lose_something_is_refused() {
    let put = "SELECT inbox_put('billing', 'stored', NULL, 'x')";
    let fail = "SELECT inbox_record_failure('billing', 'stored', 'c', 'x')";
    let other_order = POSITION.replace("billing", "invoicing");
    in_both_editions(|edition| {
        for (declaration, context, then) in [
            ("", "NULL", put),
            ("", "NULL", "SELECT inbox_pause('billing')"),
            ("", "NULL", "SELECT inbox_release('billing', 'm')"),
            ("", "NULL", "pack"),
            ("", "NULL", &other_order),
            (ARRIVAL, "'c'", fail),
            (ARRIVAL, "'c'", "SELECT inbox_drop_sequence('billing')"),
            (POSITION, "'c'", ""),
            (TYPED, "'c'", ""),
            (TYPED, "'c'", ARRIVAL),
            (CONDITIONS, "'c'", ""),
        ] {
            let session = &mut edition.session(&[declaration]);
            session.process(&format!("'billing', 'm', {context}, 'x', 'a', 1"));
            match then {
                "pack" => pack(&mut Claimer::new(&session.database)),
                _ => session.run(then),
            }
            session.expect_error(&recipe("## Rename a consumer"), "P0001");
            session.expect("SELECT count(*) FROM inbox_lookup('invoicing', 'm')", "0");
        }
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
