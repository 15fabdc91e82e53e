//! The retention of the ring: what the inbox says about it, and when a dropped stream lets go of it (G9).

use crate::editions::in_both_editions;
use crate::session::Session;

const LONG: &str = "SELECT inbox_declare_sequence('long', '90 days', ordering => 'arrival')";
const RETENTION: &str = "SELECT ring_retention, ring_retention_stream FROM inbox_settings";

fn live(session: &mut Session, interval: &str) {
    session.let_time_pass(interval);
    session.housekeep();
}

#[test]
fn a_rotation_is_never_overdue_while_housekeeping_runs() {
    let is_in_time = "SELECT value >= 0 FROM inbox_metrics() WHERE name ~ 'next_rotation'";
    for declaration in [LONG, &LONG.replace("90 days", "3 months")] {
        in_both_editions(|edition| {
            let session = &mut edition.session(&[declaration]);
            session.housekeep();
            for _ in 0..20 {
                live(session, "8 days");
                session.expect(is_in_time, "t");
            }
            // One at once, and then one each half retention.
            session.expect("SELECT rotations FROM inbox_settings", "4");
            session.let_time_pass("48 days");
            session.expect(is_in_time, "f");
        });
    }
}

#[test]
fn the_settings_name_the_stream_that_sets_the_retention() {
    in_both_editions(|edition| {
        let session = &mut edition.session(&[]);
        session.run("SELECT inbox_grant('pg_monitor', 'monitor')");
        let monitor = &mut session.another();
        monitor.run("SET ROLE pg_monitor; SET search_path = ''");
        let retention = RETENTION.replace("inbox_settings", "public.inbox_settings");
        for (change, expected) in [
            (
                "SELECT inbox_declare_sequence('usual', ordering => 'position')",
                "14 days|NULL",
            ),
            (LONG, "90 days|long"),
            ("SELECT inbox_drop_sequence('long')", "90 days|long"),
            (
                "UPDATE inbox_setting SET value = '1 year' WHERE name = 'claim_retention'",
                "1 year|NULL",
            ),
        ] {
            session.run(change);
            monitor.expect(&retention, expected);
        }
    });
}

#[test]
fn g9_a_former_stream_lets_go_of_the_ring_while_its_name_is_in_use() {
    let ending = r#"SELECT inbox_declare_sequence('long', '90 days', '[{"type": "long", "optional": true}]', 'conditions')"#;
    for (change, arguments) in [
        ("SELECT inbox_drop_sequence('long')", "NULL, 'x'"),
        (ending, "NULL, 'x', type => 'undeclared'"),
        (ending, "'c', 'x'"),
    ] {
        in_both_editions(|edition| {
            let session = &mut edition.session(&[LONG]);
            session.process("'long', 'm', 'c', 'x'");
            session.run(change);
            let is_held = "SELECT _inbox_ring_retention() = '90 days'";
            for month in 0..4 {
                session.expect(is_held, "t");
                let retry = format!("'long', 'r{month}', {arguments}");
                session.run(&format!("SELECT inbox_record_failure({retry})"));
                session.housekeep();
                live(session, "25 days");
                assert_eq!(session.drain("long"), format!("r{month}"));
            }
            session.expect("SELECT _inbox_ring_retention()", "14 days");
        });
    }
}
