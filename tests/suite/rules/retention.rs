//! The ring keeps the longest retention of its streams, and former names end with their claims (G9).

use inbox_test_support::{
    Database, cluster,
    inbox::Session,
    retention::{pack, rotations},
};

use crate::editions::in_both_editions;

const LINE: &str = "SELECT inbox_declare_sequence('line', '90 days', ordering => 'arrival')";
const TYPED: &str = r#"SELECT inbox_declare_sequence('line', ordering => 'arrival', messages => '[{"type": "paid"}]')"#;

/// Processes a message of the consumer `line`, and returns whether it was new.
#[track_caller]
fn process(session: &mut Session, id: &str, context: Option<&str>) -> bool {
    session.run("BEGIN");
    let take = "SELECT inbox_take('line', $1::text, $2::text, 'x', 'paid', 1)";
    let is_taken = session.value(take, &[&id, &context]);
    session.run("SELECT inbox_done(); COMMIT");
    is_taken
}

/// Lets time pass in steps of 8 days, with housekeeping before and after each.
fn pass_days(session: &mut Session, days: u32) {
    session.run("CALL inbox_run_housekeeping()");
    for _ in 0..days / 8 {
        session.run(
            "UPDATE inbox_claim_ring SET sealed_at = sealed_at - interval '8 days',
                 oldest_sealed_at = oldest_sealed_at - interval '8 days';
             UPDATE inbox_claim_run SET claimed_from = claimed_from - interval '8 days', claimed_to = claimed_to - interval '8 days';
             UPDATE sequence_former_type SET noted_at = noted_at - interval '8 days'",
        );
        session.run("CALL inbox_run_housekeeping()");
    }
}

fn former_names(session: &mut Session) -> Vec<String> {
    let names = "SELECT ARRAY(SELECT message_type FROM sequence_former_type ORDER BY 1)";
    session.value(names, &[])
}

#[test]
fn g9_an_arrival_stream_keeps_its_retention() {
    in_both_editions(|edition| {
        let session = &mut Session::new(&edition.database(cluster()));
        session.run("SELECT inbox_declare_sequence('line', ordering => 'arrival')");
        assert!(process(session, "before", Some("c")));
        pass_days(session, 8);
        session.run(LINE);
        assert!(process(session, "after", Some("c")));
        pass_days(session, 80);
        assert!(!process(session, "before", Some("c")) && !process(session, "after", Some("c")));
        pass_days(session, 112);
        assert!(process(session, "before", Some("c")) && process(session, "after", Some("c")));
    });
}

#[test]
fn g9_packed_claims_of_a_stream_keep_its_retention() {
    in_both_editions(|edition| {
        let session = &mut Session::new(&edition.database(cluster()));
        session.run(LINE);
        assert!(process(session, "m", Some("c")));
        pack(session);
        session.run("UPDATE inbox_setting SET value = '64 MB' WHERE name = 'claim_table_size'");
        pass_days(session, 88);
        assert!(!process(session, "m", Some("c")));
        pass_days(session, 8);
        assert!(process(session, "m", Some("c")));
    });
}

#[test]
fn g9_only_the_chosen_retention_of_a_stream_counts() {
    let mut session = Session::new(&Database::new());
    session.run("UPDATE inbox_setting SET value = '1 day' WHERE name = 'claim_retention'");
    for (declaration, days) in [
        ("'a', ordering => 'arrival'", 1),
        (r#"'b', '1 year', '[{"type": "b"}]'"#, 1),
        (
            r#"'c', '1 year', '[{"type": "c", "final": true}]', 'position'"#,
            1,
        ),
        ("'d', '7 days', ordering => 'arrival'", 7),
        ("'e', ordering => 'position'", 14),
        ("'e', '2 days', ordering => 'position'", 7),
    ] {
        session.run(&format!("SELECT inbox_declare_sequence({declaration})"));
        let retention: String = session.value("SELECT _inbox_ring_retention()::text", &[]);
        assert_eq!(retention.split(' ').next(), Some(&*days.to_string()));
    }
}

#[test]
fn g9_claims_outlive_the_declaration_of_their_stream() {
    let ending = r#"SELECT inbox_declare_sequence('line', '90 days', '[{"type": "paid", "optional": true}]')"#;
    for (change, back) in [("SELECT inbox_drop_sequence('line')", LINE), (ending, "")] {
        in_both_editions(|edition| {
            let session = &mut Session::new(&edition.database(cluster()));
            session.run(LINE);
            assert!(process(session, "m", Some("c")));
            session.run(change);
            pass_days(session, 80);
            session.run(back);
            assert!(!process(session, "m", Some("c")), "{change}");
        });
    }
}

#[test]
fn g1_packed_ids_stay_known_when_types_are_declared() {
    in_both_editions(|edition| {
        let session = &mut Session::new(&edition.database(cluster()));
        assert!(process(session, "m", None));
        pack(session);
        let rows = "SELECT count(*) FROM inbox_claims WHERE id1 = 'line'";
        assert_eq!(session.value::<i64>(rows, &[]), 0);
        session.run(TYPED);
        pass_days(session, 8);
        assert!(!process(session, "m", Some("c")));
        pass_days(session, 8);
        assert_eq!(former_names(session), [""; 0]);
    });
}

#[test]
fn a_name_is_only_noted_when_it_goes_out_of_use() {
    let mut session = Session::new(&Database::new());
    assert!(process(&mut session, "m", None));
    let orders = |retention: &str, types: &str| {
        format!("SELECT inbox_declare_sequence('orders', '{retention}', '[{types}]')")
    };
    for (declaration, names) in [
        (LINE.to_owned(), &[][..]),
        (LINE.replace("90", "91"), &[]),
        (LINE.replace("arrival", "position"), &[]),
        (orders("1 day", r#"{"type": "a"}"#), &[]),
        (orders("2 days", r#"{"type": "a"}, {"type": "b"}"#), &[]),
        (orders("2 days", r#"{"type": "b"}"#), &["a"]),
        (TYPED.to_owned(), &["a", "line"]),
    ] {
        session.run(&declaration);
        assert_eq!(former_names(&mut session), names, "{declaration}");
    }
    assert!(!process(&mut session, "m", Some("c")));
}

/// Its claim is renewed when it is processed.
#[test]
fn g9_a_former_name_lasts_a_retention_longer_than_its_stored_messages() {
    in_both_editions(|edition| {
        let session = &mut Session::new(&edition.database(cluster()));
        session.run("SELECT inbox_put('line', 'm', payload => 'x')");
        session.run(TYPED);
        pass_days(session, 32);
        assert!(process(session, "m", None));
        pass_days(session, 8);
        assert!(!process(session, "m", Some("c")));
        pass_days(session, 8);
        assert_eq!(former_names(session), [""; 0]);
    });
}

#[test]
fn g9_a_former_type_lasts_as_long_as_the_instances_that_have_claimed_it() {
    in_both_editions(|edition| {
        let session = &mut Session::new(&edition.database(cluster()));
        let declare = r#"SELECT inbox_declare_sequence('line', '1 year', '[{"type": "paid"}]')"#;
        session.run(declare);
        assert!(process(session, "m", Some("c")));
        session.run(&declare.replace("paid", "placed"));
        pass_days(session, 32);
        assert_eq!(former_names(session), ["paid"]);
        session.run("DELETE FROM sequence_instance");
        pass_days(session, 0);
        assert_eq!(former_names(session), [""; 0]);
    });
}

/// Each expiry gives a claim back, so housekeeping holds the gate itself.
#[test]
fn g9_expiring_instances_do_not_stop_the_ring() {
    in_both_editions(|edition| {
        let session = &mut Session::new(&edition.database(cluster()));
        session.run(
                r#"SELECT inbox_declare_sequence('trip', '1 day', '[{"type": "step"}, {"type": "end", "final": true}]', 'position');
                SELECT inbox_take('trip', 'm', 'c', 'x', 'step', 2);
                UPDATE sequence_instance SET retain_until = '2000-01-01'"#,
            );
        session.run("CALL inbox_run_housekeeping('0')");
        assert_eq!(rotations(session), 1);
        let open = "SELECT count(*) FROM sequence_instance WHERE state = 'OPEN'";
        assert_eq!(session.value::<i64>(open, &[]), 0);
    });
}
