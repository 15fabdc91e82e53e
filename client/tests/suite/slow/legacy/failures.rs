//! Handlers that fail: nothing of them is committed, and the inbox counts the failures.

use std::{future::pending, time::Duration};

use sequential_inbox_client::{Consumer, Error, HandlerError, Message, Outcome, Status};
use serde_json::{Value, json};
use tokio_postgres::{Client, Transaction};

use crate::setting::{Inbox, both, message, process, status, write};

/// Writes into the ledger and then fails in the given way.
async fn fail(tx: &Transaction<'_>, way: &str) -> Result<(), HandlerError> {
    tx.execute("INSERT INTO ledger VALUES ('half')", &[])
        .await?;
    match way {
        "no funds" => return Err("no funds".into()),
        "panic: boom 7" => panic!("boom {}", 7),
        "deadline has elapsed" => pending().await,
        "canceling statement" => drop(tx.query("SELECT pg_sleep(600)", &[]).await?),
        // The error is ignored, and the transaction stays aborted.
        "current transaction is aborted" => drop(tx.query("SELECT 1 / 0", &[]).await),
        _ => drop(tx.execute("INSERT INTO once VALUES (1)", &[]).await?),
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g4_nothing_of_a_failed_handler_is_committed() {
    for consumer in both() {
        let inbox = Inbox::new();
        inbox.execute(
            "CREATE TABLE once (id int UNIQUE DEFERRABLE INITIALLY DEFERRED);
             INSERT INTO once VALUES (1)",
        );
        let mut client = inbox.connect().await;
        for way in [
            "no funds",
            "panic: boom 7",
            "deadline has elapsed",
            "canceling statement",
            "current transaction is aborted",
            "duplicate key value",
        ] {
            let message = message("placed", way).context(way);
            // The server cancels a hanging statement. A handler that hangs elsewhere is dropped.
            let timeouts = ["deadline has elapsed", "canceling statement"];
            let hangs = timeouts.contains(&way);
            let limit = if hangs { 500 } else { 600_000 };
            let hasty = consumer.clone().timeout(Duration::from_millis(limit));
            let result = hasty
                .process(&mut client, &message, |tx, _| Box::pin(fail(tx, way)))
                .await;
            let error = result.unwrap_err();
            assert!(
                matches!(error, Error::Handler { .. }) && error.is_stored(),
                "{error:?}"
            );
            let text = error.to_string();
            assert!(
                text.contains(way) || hangs && timeouts.iter().any(|it| text.contains(it)),
                "{way}: {text}"
            );
            assert_eq!(
                status(&consumer, &mut client, &message).await,
                Status::Processed
            );
        }
        assert_eq!(inbox.ledger().len(), 6);
        assert!(!inbox.ledger().contains(&"half".to_owned()));
    }
}

/// Delivers a message whose handler fails.
async fn deliver(
    consumer: &Consumer,
    client: &mut Client,
    message: &Message<'_>,
) -> Result<Outcome, Error> {
    consumer
        .process(client, message, |tx, _| Box::pin(fail(tx, "no funds")))
        .await
}

/// Kafka does not count deliveries, and neither does this test.
#[tokio::test(flavor = "multi_thread")]
async fn g5_a_message_that_always_fails_becomes_a_dead_letter() {
    for consumer in both() {
        let consumer = consumer.give_up_after(3);
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let message = message("placed", "evt-1");
        for _ in 0..2 {
            assert!(
                deliver(&consumer, &mut client, &message)
                    .await
                    .unwrap_err()
                    .is_stored()
            );
            assert!(inbox.dead_letters().is_empty(), "it will be retried");
        }
        let outcome = deliver(&consumer, &mut client, &message).await.unwrap();
        assert_eq!(outcome.status, Status::DeadLetter);
        assert_eq!(outcome.reason.as_deref(), Some("no funds"));
        assert_eq!(inbox.dead_letters(), ["evt-1|3|no funds"]);
        assert!(inbox.ledger().is_empty());

        // An operator has removed the cause.
        assert!(inbox.value::<bool>("SELECT inbox_retry(id) FROM inbox_dead_letters"));
        let mut stored = None;
        let sweep = consumer.sweep(&mut client, |tx, message| {
            stored = Some(message.clone());
            Box::pin(write(tx, message))
        });
        assert_eq!(sweep.await.unwrap().processed, 1);
        let mut stored = stored.unwrap();
        assert!(stored.record.take().is_some());
        assert_eq!(stored, message, "as it was received");
        assert_eq!(
            status(&consumer, &mut client, &message).await,
            Status::Duplicate
        );
        assert_eq!(inbox.ledger(), ["evt-1"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g5_a_sweep_retries_failed_messages_when_they_are_due() {
    for consumer in both() {
        let consumer = consumer
            .give_up_after(3)
            .retry_after(Duration::from_secs(3600));
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let message = message("placed", "evt-1")
            .key(b"key")
            .headers(serde_json::json!({"a": [1]}));
        assert!(
            deliver(&consumer, &mut client, &message)
                .await
                .unwrap_err()
                .is_stored()
        );

        for (is_due, failed) in [(false, 0), (true, 1), (false, 0), (true, 1), (true, 0)] {
            if is_due {
                inbox.make_due();
            }
            let sweep = consumer.sweep(&mut client, |tx, stored| {
                assert_eq!(
                    (&stored.key, &stored.headers),
                    (&message.key, &message.headers)
                );
                Box::pin(fail(tx, "no funds"))
            });
            assert_eq!(sweep.await.unwrap().failed, failed);
        }
        assert_eq!(inbox.dead_letters(), ["evt-1|3|no funds"]);
    }
}

/// During a deployment, versions 0.2.0, 0.3.0 and later ones retry each other's messages.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_another_version_has_stored_keeps_its_headers() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    let billing = Consumer::plain("billing");
    let versions = [
        // Version 0.2.0 stores an object beside its envelope, and anything else in it.
        (json!({"a": 1}), r#""a": 1, "#, ""),
        (json!({}), "", ""),
        (json!([1]), "", r#", "headers": [1], "object": false"#),
        (Value::Null, "", r#", "object": false"#),
        // Version 0.3.0 stores all headers in the envelope.
        (json!({"a": 1}), "", r#", "headers": {"a": 1}"#),
        (Value::Null, "", r#", "headers": null"#),
    ];
    for (id, (headers, beside, inside)) in versions.into_iter().enumerate() {
        let id = id.to_string();
        inbox.execute(&format!(
            r#"SELECT inbox_fail('billing', '{id}', retry_after => '0', payload => 'SECRET payload', headers =>
                   '{{{beside}"sequential_inbox": {{"type": "placed", "context": "order-1"{inside}}}}}')"#
        ));
        let mut stored = None;
        let sweep = billing.sweep(&mut client, |_, message| {
            stored = Some(message.clone());
            Box::pin(async { Ok(()) })
        });
        assert_eq!(sweep.await.unwrap().processed, 1);
        let mut stored = stored.unwrap();
        stored.record = None;
        assert_eq!(stored.headers, headers);
        assert_eq!(stored, message("placed", &id).headers(headers));
    }
}

/// Version 0.2.0 reads the headers from the envelope only if it has a field `object`, and 0.3.0 always.
#[tokio::test(flavor = "multi_thread")]
async fn older_versions_find_the_headers_of_a_failed_message() {
    let inbox = Inbox::new();
    let message = message("placed", "evt-1").headers(json!({"a": 1}));
    let result = Consumer::plain("billing")
        .fail(&mut inbox.connect().await, &message, "no")
        .await;
    assert!(result.unwrap().is_none());
    let stored: String = inbox.value("SELECT headers::text FROM sequenced_message");
    let stored: Value = serde_json::from_str(&stored).unwrap();
    let envelope = json!({
        "type": "placed", "context": "order-1", "position": null, "headers": {"a": 1}, "object": false,
    });
    assert_eq!(stored, json!({ "sequential_inbox": envelope }));
}

/// Another session processes the message between the rollback and the record of the failure.
#[tokio::test(flavor = "multi_thread")]
async fn g1_a_failure_never_undoes_a_success() {
    for consumer in both() {
        let consumer = consumer.give_up_after(1);
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let message = message("placed", "evt-1");
        process(&consumer, &mut inbox.connect().await, &message).await;
        let outcome = consumer
            .fail(&mut client, &message, "too slow")
            .await
            .unwrap()
            .unwrap();
        assert_eq!(outcome.status, Status::Duplicate);
        assert_eq!(
            status(&consumer, &mut client, &message).await,
            Status::Duplicate
        );
        assert!(inbox.dead_letters().is_empty());
    }
}

/// Makes the first INSERTs of a failure raise this error.
fn refuse_failures(inbox: &Inbox, sqlstate: &str, times: u32) {
    inbox.execute(&format!(
        "CREATE SEQUENCE refused;
         CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
         BEGIN
             IF nextval('refused') <= {times} THEN
                 RAISE EXCEPTION 'no' USING ERRCODE = '{sqlstate}';
             END IF;
             RETURN NEW;
         END $$;
         CREATE TRIGGER refuse BEFORE INSERT ON sequenced_message
             FOR EACH ROW EXECUTE FUNCTION refuse()"
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn g10_a_failure_is_recorded_after_a_conflict() {
    for consumer in both() {
        let inbox = Inbox::new();
        refuse_failures(&inbox, "40001", 2);
        let mut client = inbox.connect().await;
        let result = deliver(&consumer, &mut client, &message("placed", "evt-1")).await;
        let error = result.unwrap_err();
        assert!(error.is_stored(), "{error:?}");
    }
}

/// The inbox does not know of the first message, so it would not let the second one wait.
#[tokio::test(flavor = "multi_thread")]
async fn g6_no_message_of_a_batch_overtakes_one_that_failed_and_is_not_stored() {
    let inbox = Inbox::new();
    refuse_failures(&inbox, "53100", 1);
    let messages = [("evt-1", "a"), ("evt-2", "a"), ("evt-3", "b")]
        .map(|(id, context)| message("placed", id).context(context));
    let mut client = inbox.connect().await;
    let results = Consumer::sequence("orders")
        .process_batch(&mut client, &messages, |tx, messages| {
            Box::pin(async move {
                for message in messages {
                    write(tx, message).await?;
                    if message.id == "evt-1" {
                        return Err("no funds".into());
                    }
                }
                Ok(())
            })
        })
        .await;
    let is_processed: Vec<bool> = results.iter().map(Result::is_ok).collect();
    assert_eq!(is_processed, [false, false, true]);
    assert_eq!(inbox.ledger(), ["evt-3"]);
}

/// The test must not UPDATE the message to make time pass: that would wipe the traces that a row lock
/// leaves in its system columns. A trigger backdates what the inbox itself writes.
#[tokio::test(flavor = "multi_thread")]
async fn g5_a_late_sweep_does_not_take_a_failure_or_a_retry_for_a_crash() {
    for (failures, consumer) in [2, 3].into_iter().flat_map(|n| both().map(|it| (n, it))) {
        let consumer = consumer.give_up_after(3);
        let inbox = Inbox::new();
        inbox.execute(
            "CREATE FUNCTION backdate() RETURNS trigger LANGUAGE plpgsql AS $$
             BEGIN
                 NEW.state_changed_at := NEW.state_changed_at - interval '1 hour';
                 NEW.next_attempt_at := NEW.next_attempt_at - interval '1 hour';
                 RETURN NEW;
             END $$;
             CREATE TRIGGER backdate BEFORE INSERT ON sequenced_message
                 FOR EACH ROW EXECUTE FUNCTION backdate()",
        );
        let mut client = inbox.connect().await;
        for _ in 0..failures {
            _ = deliver(&consumer, &mut client, &message("placed", "evt-1")).await;
        }
        inbox.execute(
            "CREATE TRIGGER backdate_retry BEFORE UPDATE ON sequenced_message
                 FOR EACH ROW EXECUTE FUNCTION backdate();
             SELECT inbox_retry(id) FROM inbox_dead_letters",
        );
        let sweep = consumer.sweep(&mut client, |tx, it| Box::pin(write(tx, it)));
        let swept = sweep.await.unwrap();
        assert_eq!(
            (swept.processed, swept.failed),
            (1, 0),
            "{failures} failures"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g5_a_retry_by_an_operator_gets_a_new_budget() {
    for consumer in both() {
        let consumer = consumer.give_up_after(3).retry_after(Duration::ZERO);
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        for total in [3, 6] {
            let result = consumer
                .fail(&mut client, &message("placed", "evt-1"), "no")
                .await;
            assert_eq!(result.unwrap(), None);
            let sweep = consumer.sweep(&mut client, |tx, _| Box::pin(fail(tx, "no funds")));
            assert_eq!(sweep.await.unwrap().failed, 2);
            assert_eq!(inbox.dead_letters(), [format!("evt-1|{total}|no funds")]);
            inbox.execute("SELECT inbox_retry(id) FROM inbox_dead_letters");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g11_an_error_while_recording_a_failure_is_reported() {
    for consumer in both() {
        let inbox = Inbox::new();
        refuse_failures(&inbox, "53100", 1);
        let mut client = inbox.connect().await;
        let error = deliver(&consumer, &mut client, &message("placed", "evt-1"))
            .await
            .unwrap_err();
        assert!(!error.is_stored());
        let expected = "no funds; the failure could not be recorded: db error: ERROR: no";
        assert!(error.to_string().ends_with(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g5_a_message_without_a_context_can_fail_in_an_arrival_sequence() {
    let inbox = Inbox::new();
    inbox.execute("SELECT inbox_declare_sequence('z', ordering => 'arrival')");
    let (consumer, mut client) = (
        Consumer::sequence("z").give_up_after(2),
        inbox.connect().await,
    );
    for _ in 0..2 {
        _ = deliver(&consumer, &mut client, &Message::new("z", "evt-1", b"")).await;
    }
    assert_eq!(inbox.dead_letters(), ["evt-1|2|no funds"]);
}
