//! A new instance and a new message never share an id, so an id of the wrong kind changes nothing.

use inbox_test_support::dump::SlowDump;

use super::{manual, old_inbox, recipes};
use crate::editions::{Edition, in_both_editions};
use crate::installing::MOVE;
use crate::session::{ACCOUNT, Session, server};

/// Creates instances and messages, and passes the id of each instance where that of a message belongs.
#[track_caller]
fn expect_distinct_ids(session: &mut Session, round: &str) {
    session.run(&format!(
        "SELECT inbox_sequence('account', '{round}' || n), inbox_put('mail', '{round}' || n, NULL, 'x')
         FROM generate_series(1, 40) AS n"
    ));
    session.expect(
        &format!(
            "SELECT count(*) FROM sequence_instance i JOIN sequenced_message m USING (id)
             WHERE i.context_id ^@ '{round}' OR m.idempotence_id ^@ '{round}'"
        ),
        "0",
    );
    session.expect(
        &format!(
            "SELECT bool_or(inbox_skip(id)) FROM inbox_sequences WHERE context_id ^@ '{round}'"
        ),
        "f",
    );
}

#[test]
fn instances_and_messages_have_distinct_ids() {
    in_both_editions(|edition| {
        let session = &mut edition.session(&[ACCOUNT]);
        expect_distinct_ids(session, "new");
        session.run("SELECT inbox_reset()");
        expect_distinct_ids(session, "reset");
        session.run("TRUNCATE sequence_instance RESTART IDENTITY CASCADE");
        expect_distinct_ids(session, "restarted");
    });
}

#[test]
fn new_ids_avoid_the_old_ones_of_both_kinds() {
    for (instances, messages) in [(30, 3), (4, 31)] {
        in_both_editions(|edition| {
            let session = &mut old_inbox();
            session.run(&format!(
                "{ACCOUNT};
                 SELECT inbox_sequence('account', n::text) FROM generate_series(1, {instances}) AS n;
                 SELECT inbox_put('mail', n::text, NULL, 'x') FROM generate_series(1, {messages}) AS n"
            ));
            session.run(edition.upgrade_from_file());
            expect_distinct_ids(&mut session.another(), "upgraded");
        });
    }
}

#[test]
fn ids_stay_distinct_in_a_restored_and_in_a_moved_inbox() {
    in_both_editions(|edition| {
        let session = &mut edition.session(&[ACCOUNT]);
        expect_distinct_ids(session, "new");
        let copy = SlowDump::start(server(), &session.database, &[]).restore(server());
        expect_distinct_ids(&mut Session::new(&copy.unwrap()), "restored");
        match edition {
            Edition::Extension => {
                session.run(include_str!("../../../../sql/move/from-extension.sql"));
                session.run(Edition::InboxSql.installation());
            }
            Edition::InboxSql => session.run(MOVE),
        }
        expect_distinct_ids(&mut session.another(), "moved");
    });
}

/// A subscription copies rows, but no sequences.
#[test]
fn ids_stay_distinct_after_logical_replication() {
    let page = manual("backups.md");
    let recipe = recipes(&page, "Set the identity columns").next().unwrap();
    for last in [6, 7] {
        in_both_editions(|edition| {
            let session = &mut edition.session(&[ACCOUNT]);
            session.run(&format!(
                "INSERT INTO sequence_instance (id, name, context_id, retain_until, next_position)
                 OVERRIDING SYSTEM VALUE VALUES ({last}, 'account', 'copied', 'infinity', 1); {recipe}"
            ));
            expect_distinct_ids(session, "subscribed");
        });
    }
}
