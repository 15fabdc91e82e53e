//! A skipped message keeps its row and its errors for `dead_letter_retention`, and never shows as processed (G8).

use super::old_inbox;
use crate::editions::in_sampled_editions;
use crate::session::{ACCOUNT, LINE, ORDER, Session};

const TRIP: &str = r#"SELECT inbox_declare_sequence('trip', '14 days',
    '[{"type": "step"}, {"type": "end", "final": true}]', 'position')"#;
const SKIP: &str = "SELECT inbox_skip(id) FROM inbox_dead_letters";
const ROWS: &str = "SELECT count(*) FROM sequenced_message";

/// A consumer of each kind, and the remaining arguments of its first message.
const KINDS: [(&str, &str); 5] = [
    ("mail", "NULL, 'x'"),
    ("line", "'c', 'x'"),
    ("account", "'c', 'x', \"position\" => 1"),
    ("trip", "'c', 'x', type => 'step', \"position\" => 1"),
    ("order", "'c', 'x', type => 'placed'"),
];

fn skip_one_of_each_kind(session: &mut Session) {
    for (consumer, rest) in KINDS {
        session.dead_letter(&format!("'{consumer}', 'm', {rest}, error => 'refused'"));
    }
    session.expect(SKIP, "t t t t t");
}

#[track_caller]
fn expect_lookups(session: &mut Session, answer: &str) {
    for name in ["mail", "line", "account", "step", "placed"] {
        let lookup =
            format!("SELECT state, last_error, attributes FROM inbox_lookup('{name}', 'm')");
        session.expect(&lookup, answer);
    }
}

/// Keeps every claim for a year.
fn lengthen_retentions(session: &mut Session) {
    session.run("UPDATE inbox_setting SET value = '1 year' WHERE name = 'claim_retention'");
    session.run(&TRIP.replace("14 days", "1 year"));
    session.run(&ORDER.replace("1 day", "1 year"));
}

fn live(session: &mut Session, weeks: u32) {
    for _ in 0..weeks {
        session.housekeep();
        session.let_time_pass("7 days");
    }
    session.housekeep();
}

#[test]
fn g8_a_skipped_message_stays_for_the_retention_of_dead_letters() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[LINE, ACCOUNT, TRIP, ORDER]);
        skip_one_of_each_kind(session);
        live(session, 4);
        expect_lookups(session, "SKIPPED|refused|NULL");
        session.expect("SELECT * FROM inbox_check()", "");
        live(session, 1);
        session.expect(ROWS, "0");
        expect_lookups(session, "");
        session.process("'account', 'next', 'c', 'x', \"position\" => 2");
    });
}

#[test]
fn g8_a_claim_that_outlives_the_row_still_says_skipped() {
    in_sampled_editions(|edition| {
        let session = &mut old_inbox();
        session.run(&[LINE, ACCOUNT].join(";"));
        lengthen_retentions(session);
        skip_one_of_each_kind(session);
        // Versions before 0.6.0 did not fill this column.
        session.run("UPDATE sequence_instance SET skipped_positions = '{}'");
        session.run(edition.upgrade_from_file());

        let new = &mut edition.session(&[LINE, ACCOUNT]);
        lengthen_retentions(new);
        skip_one_of_each_kind(new);
        for session in [&mut session.another(), new] {
            live(session, 5);
            session.expect(ROWS, "0");
            expect_lookups(session, "SKIPPED|NULL|NULL");
            session.expect(
                "SELECT processed, skipped_positions FROM inbox_sequences WHERE next_position = 2",
                "0|{[1,2)} 0|{[1,2)}",
            );
            for (consumer, rest) in KINDS {
                session.decline(&format!("'{consumer}', 'm', {rest}"));
            }
        }
    });
}

#[test]
fn a_skipped_message_can_be_released_after_its_claim_has_expired() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[]);
        let message = "'mail', 'm', NULL, 'x'";
        session.dead_letter(message);
        session.expect(SKIP, "t");
        live(session, 4);
        session.expect("SELECT count(*) FROM inbox_claims", "0");
        session.decline(message);
        session.expect("SELECT inbox_release('mail', 'm')", "t");
        session.process(message);
    });
}
