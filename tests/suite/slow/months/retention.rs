//! A new retention is right for all instances before housekeeping has reached them.

use inbox_test_support::dump::SlowDump;

use super::old_inbox;
use crate::editions::in_sampled_editions;
use crate::session::{Session, server};

fn declare(days: u32) -> String {
    format!(
        r#"SELECT inbox_declare_sequence('order', '{days} days', '[{{"type": "placed"}}, {{"type": "paid"}}]')"#
    )
}

fn days_in(relation: &str) -> String {
    format!(
        "SELECT DISTINCT round(extract(epoch FROM retain_until - created_at) / 86400) FROM {relation} ORDER BY 1"
    )
}

#[test]
fn two_changes_survive_an_upgrade_and_a_dump() {
    in_sampled_editions(|edition| {
        let session = &mut old_inbox();
        session.run(&declare(14));
        session.run("SELECT inbox_sequence('order', n::text) FROM generate_series(1, 2100) AS n");
        session.run(edition.upgrade_from_file());
        session.run(&declare(30));
        session.process("'order', 'm1', 'taken', 'x', 'placed'");
        session.run("SELECT inbox_put_batch('order', '{m2}', '{put}', '{x}', '{placed}')");
        session.expect(&days_in("inbox_sequences"), "30");
        session.run(&declare(20));

        let dump = SlowDump::start(server(), &session.database, &[]);
        let copy = &mut Session::new(&dump.restore(server()).unwrap());
        assert_eq!(copy.rows(&days_in("sequence_instance")), ["14", "20", "30"]);
        copy.expect(&days_in("inbox_sequences"), "20");
        copy.run("CALL inbox_run_housekeeping()");
        copy.expect(&days_in("sequence_instance"), "20");
    });
}
