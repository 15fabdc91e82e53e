//! What `inbox_claims` and `inbox_lookup` say about a message, and what `inbox_annotate` adds (G8).

use super::warnings;
use crate::editions::in_sampled_editions;
use crate::session::{ACCOUNT, LINE, ORDER};

const TYPED: &str = r#"SELECT inbox_declare_sequence('typed', ordering => 'arrival',
    messages => '[{"type": "a"}, {"type": "b"}]')"#;

/// A consumer of each kind, and the remaining arguments of its first message.
const KINDS: [(&str, &str); 5] = [
    ("mail", "NULL, 'x'"),
    ("line", "'c', 'x'"),
    ("account", "'c', 'x', \"position\" => 1"),
    ("typed", "'c', 'x', 'a'"),
    ("order", "'c', 'x', 'placed'"),
];

#[test]
fn the_time_of_a_put_is_not_the_time_of_processing() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[LINE, ACCOUNT, TYPED, ORDER]);
        for (consumer, rest) in KINDS {
            session.put(&format!("'{consumer}', 'm', {rest}"));
        }
        session.let_time_pass("1 day");
        for (consumer, _) in KINDS {
            assert_eq!(session.drain(consumer), "m");
        }
        session.expect(
            "SELECT count(*), count(*) FILTER (WHERE processed_at < now() - interval '1 day') FROM inbox_claims",
            "5|0",
        );
        session.expect("SELECT state FROM inbox_lookup('line', 'm')", "PROCESSED");
    });
}

/// Only a message that runs at its delivery is processed at the time of its claim.
#[test]
fn a_message_of_a_stream_has_its_time_unless_it_was_stored() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[LINE, ACCOUNT]);
        for consumer in ["line", "account"] {
            let message = |id, context, position| {
                format!("'{consumer}', '{id}', '{context}', 'x', \"position\" => {position}")
            };
            let batch = |call, id, context, position| {
                format!(
                    "BEGIN; SELECT inbox_{call}_batch('{consumer}', '{{{id}}}', '{{{context}}}', '{{x}}',
                         positions => '{{{position}}}');"
                )
            };
            session.process(&message("taken", "a", 1));
            session
                .run(&(batch("take", "taken in a batch", "b", 1) + "SELECT inbox_done(); COMMIT"));
            session.put(&message("put", "c", 1));
            session.run(&(batch("put", "put in a batch", "c", 2) + "COMMIT"));
            session.run(&format!("SELECT inbox_take({})", message("waited", "c", 3)));
            session.run(&(batch("take", "waited in a batch", "c", 4) + "COMMIT"));
            session.drain(consumer);
            session.expect(
                &format!(
                    "SELECT count(*), string_agg(id2, ',' ORDER BY id2) FILTER (WHERE processed_at IS NOT NULL)
                     FROM inbox_claims WHERE id1 = '{consumer}'"
                ),
                "6|taken,taken in a batch",
            );
        }
        session.expect("SELECT count(*) FROM inbox_messages", "0");
    });
}

#[test]
fn a_lookup_by_consumer_finds_each_of_its_types() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[TYPED, ORDER]);
        let lookup = |name: &str, id: &str| {
            format!(
                "SET ROLE pg_monitor; SELECT state FROM inbox_lookup('{name}', '{id}'); RESET ROLE"
            )
        };
        session.run("SELECT inbox_grant('pg_monitor', 'monitor')");
        session.process("'typed', 'm', 'c', 'x', 'a'");
        session.put("'order', 'm', 'c', 'x', 'paid'");
        session.process("'order', 'm', 'd', 'x', 'placed'");
        session.dead_letter("'order', 'invalid', 'e', 'x', type => 'undeclared'");
        session.expect(&lookup("typed", "m"), "PROCESSED");
        session.expect(&lookup("order", "m"), "WAITING PROCESSED");
        session.expect(&lookup("order", "invalid"), "FAILED");
        session.expect(&lookup("paid", "m"), "WAITING");

        // A plain consumer with the name of a type is another consumer.
        session.process("'b', 'plain', NULL, 'x'");
        session.expect(&lookup("typed", "plain"), "");
        session.run(&TYPED.replace(r#"{"type": "a"}, "#, ""));
        session.expect(&lookup("typed", "m"), "PROCESSED");
    });
}

#[test]
fn every_kind_of_consumer_can_annotate() {
    for is_stored in [false, true] {
        in_sampled_editions(|edition| {
            let session = &mut edition.session(&[LINE, ACCOUNT, TYPED, ORDER]);
            session.run("SELECT inbox_grant('pg_monitor', 'consumer')");
            for (consumer, rest) in KINDS {
                let message = format!("'{consumer}', 'm', {rest}");
                let annotate = |json| format!("SELECT inbox_annotate('{consumer}', 'm', '{json}')");
                session.expect(&annotate("{}"), "f");
                if is_stored {
                    session.put(&message);
                    session.expect(&annotate(r#"{"a": 1}"#), "t");
                    // The take renews such an old claim.
                    session.let_time_pass("8 days");
                    session.run("UPDATE sequence_instance SET retain_until = 'infinity'");
                    session.housekeep();
                }
                session.run("SET ROLE pg_monitor");
                session.start_handler(&message);
                if !is_stored {
                    session.expect(&annotate(r#"{"a": 1}"#), "t");
                }
                session.expect(&annotate(r#"{"b": 2}"#), "t");
                session.finish_handler();
                session.expect(
                    &format!("SELECT attributes FROM inbox_lookup('{consumer}', 'm'); RESET ROLE"),
                    r#"{"a": 1, "b": 2}"#,
                );
            }
        });
    }
}

#[test]
fn an_annotation_never_goes_to_another_message_with_the_same_id() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[ORDER]);
        let annotate = r#"SELECT inbox_annotate('order', 'm', '{"a": 1}')"#;
        session.process("'order', 'm', 'c', 'x', 'placed'");
        session.start_handler("'order', 'm', 'c', 'x', 'paid'");
        session.expect(annotate, "t");
        session.finish_handler();
        assert_eq!(
            warnings(session, annotate),
            ["consumer \"order\" has several messages with the id \"m\""]
        );
        session.expect(r#"SELECT inbox_annotate('placed', 'm', '{"b": 2}')"#, "t");
        session.expect(
            "SELECT id1, attributes FROM inbox_claims ORDER BY 1",
            r#"paid|{"a": 1} placed|{"b": 2}"#,
        );
        let large =
            "SELECT inbox_annotate('paid', 'm', jsonb_build_object('c', repeat('x', 1048570)))";
        session.expect_error(large, "22001");
    });
}
