//! The messages of a sequence, one after the other.

use std::time::Duration;

use sequential_inbox_client::{Consumer, Error, Message, Status};
use tokio_util::sync::CancellationToken;

use crate::setting::{Inbox, message, process, status, write};

#[tokio::test(flavor = "multi_thread")]
async fn g6_released_messages_are_processed_in_order() {
    let inbox = Inbox::new();
    let (orders, mut client) = (Consumer::sequence("orders"), inbox.connect().await);
    let shipped = message("shipped", "evt-3");
    assert_eq!(
        status(&orders, &mut client, &shipped).await,
        Status::Buffered
    );
    assert_eq!(
        status(&orders, &mut client, &message("paid", "evt-2")).await,
        Status::Buffered
    );
    assert_eq!(
        status(&orders, &mut client, &shipped).await,
        Status::Duplicate
    );
    assert_eq!(
        status(&orders, &mut client, &message("placed", "evt-1")).await,
        Status::Processed
    );
    assert_eq!(inbox.ledger(), ["evt-1", "evt-2", "evt-3"]);
    assert_eq!(
        inbox.value::<i64>("SELECT count(DISTINCT xmin::text) FROM ledger"),
        3
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn g11_a_wrong_name_of_the_sequence_is_an_error() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    let order = Consumer::sequence("order");
    for message in [message("placed", "evt-1"), message("paid", "evt-2")] {
        let error = order.begin(&mut client, &message).await.unwrap_err();
        assert!(matches!(error, Error::Database(_)), "{error:?}");
        assert!(
            error.to_string().contains("the sequence \"orders\""),
            "{error}"
        );
        assert_eq!(inbox.state_of(&message.id), "-");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_without_a_context_is_processed_once() {
    let inbox = Inbox::new();
    let (orders, mut client) = (
        Consumer::sequence("orders").give_up_after(2),
        inbox.connect().await,
    );
    let message = Message::new("paid", "evt-1", b"{}");
    let failing = orders.process(&mut client, &message, |_, _| {
        Box::pin(async { Err("no".into()) })
    });
    assert!(failing.await.unwrap_err().is_stored());
    inbox.make_due();
    let sweep = orders.sweep(&mut client, |tx, message| {
        assert_eq!((&*message.message_type, &message.context), ("paid", &None));
        Box::pin(write(tx, message))
    });
    assert_eq!(sweep.await.unwrap().processed, 1);
    assert_eq!(
        status(&orders, &mut client, &message).await,
        Status::Duplicate
    );
    assert_eq!(inbox.ledger(), ["evt-1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_message_says_why() {
    let inbox = Inbox::new();
    inbox.execute(
        r#"SELECT inbox_declare_sequence('steps', '1 day', '[{"type": "step"}]', 'position')"#,
    );
    let (steps, mut client) = (Consumer::sequence("steps"), inbox.connect().await);
    let step = |id, position| message("step", id).position(position);
    assert_eq!(
        status(&steps, &mut client, &step("evt-1", 1)).await,
        Status::Processed
    );
    let outcome = process(&steps, &mut client, &step("other", 1)).await;
    assert_eq!(outcome.status, Status::Rejected);
    assert!(outcome.reason.unwrap().contains("position 1"));
}

/// A process dies between its commit and the released messages.
async fn crash_after_commit(inbox: &Inbox) {
    let stopped = CancellationToken::new();
    stopped.cancel();
    let dying = Consumer::sequence("orders").stop_with(stopped);
    let mut client = inbox.connect().await;
    for (message_type, id) in [("paid", "evt-2"), ("placed", "evt-1")] {
        process(&dying, &mut client, &message(message_type, id)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g7_a_redelivery_or_a_sweep_processes_what_a_crash_has_left() {
    for is_redelivered in [true, false] {
        let inbox = Inbox::new();
        crash_after_commit(&inbox).await;
        assert_eq!(
            (inbox.ledger(), inbox.state_of("evt-2")),
            (vec!["evt-1".into()], "READY".into())
        );
        let (orders, mut client) = (Consumer::sequence("orders"), inbox.connect().await);
        if is_redelivered {
            let placed = message("placed", "evt-1");
            assert_eq!(
                status(&orders, &mut client, &placed).await,
                Status::Duplicate
            );
        } else {
            let sweep = orders.sweep(&mut client, |tx, message| Box::pin(write(tx, message)));
            assert_eq!(sweep.await.unwrap().processed, 1);
        }
        assert_eq!(inbox.ledger(), ["evt-1", "evt-2"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_consumer_finishes_its_message_and_takes_no_other() {
    let inbox = Inbox::new();
    let stop = CancellationToken::new();
    let orders = Consumer::sequence("orders").stop_with(stop.clone());
    let mut client = inbox.connect().await;
    for (message_type, id) in [("shipped", "evt-3"), ("paid", "evt-2")] {
        process(&orders, &mut client, &message(message_type, id)).await;
    }
    let result = orders
        .process(&mut client, &message("placed", "evt-1"), |tx, message| {
            if message.id == "evt-2" {
                stop.cancel();
            }
            Box::pin(write(tx, message))
        })
        .await;
    assert_eq!(result.unwrap().status, Status::Processed);
    assert_eq!(inbox.ledger(), ["evt-1", "evt-2"]);
    assert_eq!(inbox.state_of("evt-3"), "READY");
}

#[tokio::test(flavor = "multi_thread")]
async fn g8_a_released_message_that_fails_is_retried() {
    let inbox = Inbox::new();
    let (orders, mut client) = (
        Consumer::sequence("orders").give_up_after(2),
        inbox.connect().await,
    );
    process(&orders, &mut client, &message("paid", "evt-2")).await;
    let result = orders
        .process(&mut client, &message("placed", "evt-1"), |tx, message| {
            Box::pin(async move {
                write(tx, message).await?;
                if message.record.is_some() {
                    Err("out of stock".into())
                } else {
                    Ok(())
                }
            })
        })
        .await;
    assert_eq!(result.unwrap().status, Status::Processed);
    assert_eq!(
        (inbox.ledger(), inbox.state_of("evt-2")),
        (vec!["evt-1".into()], "FAILED".into())
    );
    inbox.make_due();
    let sweep = orders.sweep(&mut client, |_, _| Box::pin(async { panic!("boom") }));
    assert_eq!(sweep.await.unwrap().failed, 1);
    assert_eq!(inbox.dead_letters(), ["evt-2|2|panic: boom"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn g7_a_lost_session_leaves_released_messages_to_the_next_sweep() {
    let inbox = Inbox::new();
    let (orders, mut client) = (Consumer::sequence("orders"), inbox.connect().await);
    process(&orders, &mut client, &message("paid", "evt-2")).await;
    let result = orders
        .process(&mut client, &message("placed", "evt-1"), |tx, message| {
            Box::pin(async move {
                write(tx, message).await?;
                if message.record.is_some() {
                    tx.execute("SELECT pg_terminate_backend(pg_backend_pid())", &[])
                        .await?;
                }
                Ok(())
            })
        })
        .await;
    assert_eq!(result.unwrap().status, Status::Processed);
    assert_eq!(
        (inbox.ledger(), inbox.state_of("evt-2")),
        (vec!["evt-1".into()], "READY".into())
    );
}

/// The sweep returns no message, but changes the failed one to WAITING.
#[tokio::test(flavor = "multi_thread")]
async fn g7_a_failed_message_waits_for_its_predecessor() {
    let inbox = Inbox::new();
    let (orders, mut client) = (Consumer::sequence("orders"), inbox.connect().await);
    let paid = message("paid", "evt-2");
    assert!(
        orders
            .fail(&mut client, &paid, "no")
            .await
            .unwrap()
            .is_none()
    );
    inbox.make_due();
    assert!(orders.next(&mut client, None).await.unwrap().is_none());
    assert_eq!(inbox.state_of("evt-2"), "WAITING");
    assert_eq!(
        status(&orders, &mut client, &message("placed", "evt-1")).await,
        Status::Processed
    );
    assert_eq!(inbox.ledger(), ["evt-1", "evt-2"]);
}

/// With `on_failure => 'skip'`, a dead letter does not block its successors. One that will be
/// retried does.
#[tokio::test(flavor = "multi_thread")]
async fn g7_what_a_dead_letter_releases_is_processed() {
    let inbox = Inbox::new();
    inbox.execute(
        r#"SELECT inbox_declare_sequence('steps', '1 day', '[{"type": "first"},
             {"type": "second", "releaseCondition": {"predecessor": "first"}}]',
             on_failure => 'skip')"#,
    );
    let steps = Consumer::sequence("steps")
        .give_up_after(2)
        .retry_after(Duration::from_secs(600));
    let mut client = inbox.connect().await;
    process(&steps, &mut client, &message("second", "evt-2")).await;
    for expected in [&[][..], &["evt-2"]] {
        let result = steps
            .process(&mut client, &message("first", "evt-1"), |tx, message| {
                Box::pin(async move {
                    write(tx, message).await?;
                    if message.id == "evt-1" {
                        Err("no".into())
                    } else {
                        Ok(())
                    }
                })
            })
            .await;
        assert_eq!(result.is_ok(), !expected.is_empty());
        assert_eq!(inbox.ledger(), expected);
    }
}
