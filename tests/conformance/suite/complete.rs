//! The cases for `process` and `put` that only complete workers must pass.

use std::{slice, thread};

use inbox_test_support::wait_for;

use crate::{
    message::{Message, steps},
    run::Run,
};

pub fn permanent_error(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "permanent");
    run.plan(&message, "permanent", i32::MAX);
    run.deliver(slice::from_ref(&message));
    run.expect(consumer, &[]);
    assert_eq!(run.calls(), 1);
    run.resolve_dead_letter(&message, "the handler refused", "inbox_skip");
}

/// It is postponed as it arrives, and again when it is polled.
pub fn postponement(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "postponed");
    run.plan(&message, "postpone", 2);
    for command in ["deliver", "drain"] {
        run.insist(command, &message);
        assert!(run.value::<bool>(
            "SELECT attempts = 0 AND next_attempt_at - now() BETWEEN '50 min' AND '1 hour' FROM inbox.sequenced_message
             WHERE state <> 'SKIPPED'"
        ));
        run.expect_effects(&[]);
        run.skip_backoff();
    }
    run.expect(consumer, &[message]);
    assert_eq!(run.calls(), 3);
}

/// They reach the handler at once, after a failure or a postponement, and from behind one.
pub fn headers_and_key(run: &mut Run, consumer: &str) {
    for fault in ["raise", "postpone"] {
        let [sent, replaced] = ["\\u0000", "\u{fffd}"].map(|nul| {
            steps(consumer, &format!("headers-{fault}")).map(|it| Message {
                headers: Some(format!(
                    r#"{{"n{nul}l": "{nul}", "traceparent": "Zoë's \"span\""}}"#
                )),
                key: Some(vec![0, 255, b'\\']),
                ..it
            })
        });
        run.plan(&sent[1], fault, 1);
        run.deliver(&sent);
        run.expect(consumer, &replaced);
    }
}

/// A string that is parsed as bytea loses its backslashes.
pub fn text_payloads(run: &mut Run, consumer: &str) {
    let texts = [
        r#"{"path": "C:\\new\101", "name": "Zoë 🙂"}"#,
        r"\x41",
        "",
        "n\0l",
    ];
    for (number, text) in texts.into_iter().enumerate() {
        let messages = steps(consumer, &format!("text-{number}")).map(|it| Message {
            payload: Some(text.into()),
            ..it
        });
        run.plan(&messages[1], "raise", 1);
        messages
            .iter()
            .for_each(|it| run.insist("deliver_text", it));
        run.expect(consumer, &messages);
    }
}

pub fn put(run: &mut Run, consumer: &str) {
    let messages = steps(consumer, "put").map(|it| Message {
        headers: Some(r#"{"source": "webhook"}"#.into()),
        ..it
    });
    let invalid = Message {
        id: None,
        ..steps(consumer, "put-invalid")[0].clone()
    };
    run.insist("put", &invalid);
    for step in [0, 1, 0, 2] {
        run.insist("put", &messages[step]);
    }
    run.expect_effects(&[]);
    run.expect(consumer, &messages);
    run.resolve_dead_letter(&invalid, "id must not be", "inbox_skip");
}

/// The take waits for another delivery, and gets the same SQLSTATE as from `statement_timeout`.
pub fn cancelled_take(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "cancelled");
    let (mut rival, mut observer) = (run.database.observer(), run.database.observer());
    rival.batch_execute("BEGIN").unwrap();
    let take = "SELECT inbox.inbox_take($1, $2::text, $3::text, NULL)";
    rival
        .execute(take, &[&consumer, &message.id, &message.context])
        .unwrap();
    let canceller = thread::spawn(move || {
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity
                      WHERE datname = current_database() AND usename = 'service' AND wait_event_type = 'Lock'";
        wait_for("the take to wait", || {
            observer.query_opt(cancel, &[]).unwrap()
        });
        rival.batch_execute("ROLLBACK").unwrap();
    });
    run.deliver(slice::from_ref(&message));
    canceller.join().unwrap();
    assert_eq!(
        run.value::<i32>("SELECT attempts FROM inbox.inbox_messages"),
        0
    );
    run.expect(consumer, &[message]);
}
