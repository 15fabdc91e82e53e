//! With `on_failure => 'skip'`, retried dead letters go to the end of their line, in their original order.

use crate::editions::in_both_editions;
use crate::{
    cost::{Growth, assert_growth, measure},
    session::{SKIPPING_LINE, Session},
};

fn dead_letters(session: &mut Session, name: &str, count: u64) {
    session.run(&format!(
        "SELECT inbox_record_failure('{name}', n::text, 'c', 'x', max_attempts => 1) FROM generate_series(1, {count}) AS n"
    ));
}

fn retry_all(order: &str) -> String {
    format!("SELECT inbox_retry(id) FROM (SELECT id FROM inbox_dead_letters ORDER BY {order}) AS d")
}

const ORDERS: [&str; 4] = ["id", "id DESC", "md5(id::text)", "id # 1"];

#[test]
fn dead_letters_keep_their_order_however_they_are_retried() {
    let original: Vec<String> = (1..=30).map(|n| n.to_string()).collect();
    in_both_editions(|edition| {
        for order in ORDERS {
            for newer in ["", "a b "] {
                let mut session = edition.session(&[SKIPPING_LINE]);
                dead_letters(&mut session, "line", 30);
                for id in newer.split_whitespace() {
                    session.put(&format!("'line', '{id}', 'c', 'x'"));
                }
                session.run(&retry_all(order));
                session.put("'line', 'z', 'c', 'x'");
                session.expect("SELECT * FROM inbox_check()", "");
                session.expect(
                    "SELECT count(*) FROM inbox_messages WHERE status = 'ready'",
                    "1",
                );
                let expected = format!("{newer}{} z", original.join(" "));
                session.expect("SELECT id FROM inbox_poll('line')", &expected);
                session.let_time_pass("1 hour");
                assert_eq!(session.drain("line"), expected, "{order}");
            }
        }
    });
}

#[test]
fn a_dead_letter_that_has_failed_again_keeps_its_order() {
    in_both_editions(|edition| {
        for order in ORDERS {
            let mut session = edition.session(&[SKIPPING_LINE]);
            dead_letters(&mut session, "line", 4);
            session.put("'line', 'a', 'c', 'x'");
            session
                .run("SELECT inbox_retry(id) FROM inbox_dead_letters WHERE idempotence_id = '2'");
            session.process("'line', 'a', 'c', 'x'");
            session.dead_letter("'line', '2', 'c', 'x'");
            session.run(&retry_all(order));
            assert_eq!(session.drain("line"), "1 2 3 4", "{order}");
        }
    });
}

#[test]
fn retried_dead_letters_wait_for_the_first_one() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[SKIPPING_LINE]);
        dead_letters(&mut session, "line", 3);
        session.run(&retry_all("id DESC"));
        session.expect(
            "SELECT inbox_record_failure('line', '1', 'c', 'x', backoff => '1 hour')",
            "retry",
        );
        assert_eq!(session.drain("line"), "");
        session.let_time_pass("2 hours");
        assert_eq!(session.drain("line"), "1 2 3");
    });
}

#[test]
fn retrying_a_whole_context_is_linear() {
    in_both_editions(|edition| {
        for order in &ORDERS[1..] {
            assert_growth(edition, Growth::Linear, 30, |session, name, size| {
                session.run(&SKIPPING_LINE.replace("line", name));
                dead_letters(session, name, size);
                session.put(&format!("'{name}', 'newer', 'c', 'x'"));
                measure(session, &retry_all(order), size)
            });
        }
    });
}
