//! A caller may answer every error with `inbox_record_failure`, even one that is not the fault of the message.

use crate::{editions::in_both_editions, session::LINE};

/// A conflict, a lock, a statement's timeout, a restart, a standby, and a lost connection, which has no SQLSTATE.
const SQLSTATES: [&str; 6] = ["'40P01'", "'55P03'", "'57014'", "'57P01'", "'25006'", "''"];

/// Each try fails at once, and the broker redelivers the message in between.
#[test]
fn a_minute_of_errors_makes_no_dead_letter() {
    let wait =
        "SELECT ceil(extract(epoch FROM max(next_attempt_at) - now()) * 1000) FROM inbox_messages";
    in_both_editions(|edition| {
        let session = &mut edition.session(&[LINE]);
        for (number, sqlstate) in SQLSTATES.iter().enumerate() {
            for (consumer, context, policy) in
                [("line", "'c'", ""), ("plain", "NULL", ", backoff => '1 s'")]
            {
                let message = format!("'{consumer}', '{number}', {context}, 'x'");
                let fail = format!(
                    "SELECT inbox_record_failure({message}, sqlstate => {sqlstate}{policy})"
                );
                let mut elapsed = 0;
                while elapsed <= 60_000 {
                    session.expect(&fail, "retry");
                    let delay = session.number(&format!("SELECT greatest(({wait}), 0)"));
                    if delay > 5000 {
                        session.expect(&fail, "ignored");
                    }
                    session.let_time_pass(&format!("{delay} ms"));
                    elapsed += delay;
                }
                assert_eq!(session.drain(consumer), number.to_string(), "{sqlstate}");
            }
        }
    });
}

/// The failure needs the lock that the take has not got. Its error makes the caller repeat the message.
#[test]
fn a_locked_context_uses_no_attempt() {
    in_both_editions(|edition| {
        let holder = &mut edition.session(&[LINE]);
        let message = "'line', 'm', 'c', 'x'";
        holder.put(message);
        holder.run("BEGIN; SELECT FROM sequence_instance FOR UPDATE");
        let session = &mut holder.another();
        session.run("SET lock_timeout = '10ms'");
        for call in [
            format!("SELECT inbox_take({message})"),
            format!(
                "SELECT inbox_record_failure({message}, max_attempts => 1, sqlstate => '55P03')"
            ),
        ] {
            session.try_rows(&call).unwrap_err();
        }
        holder.run("ROLLBACK");
        holder.expect("SELECT status, attempts FROM inbox_messages", "ready|0");
    });
}
