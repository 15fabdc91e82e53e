//! Many messages in one transaction.

use std::{collections::HashMap, time::Duration};

use inbox_test_support::wait_for;
use sequential_inbox_client::{Consumer, Error, Message, Outcome, Status};
use tokio::{sync::Barrier, task::block_in_place};
use tokio_postgres::Client;

use crate::setting::{Inbox, assert_stream, both, message, poisoned, stream, write, write_all};

/// Processes messages with a handler that writes their ids into the ledger, and that fails if one
/// of them is the poison.
async fn process(
    consumer: &Consumer,
    client: &mut Client,
    messages: &[Message<'_>],
    poison: &str,
) -> Vec<Result<Outcome, Error>> {
    let handler = consumer.process_batch(client, messages, |tx, messages| {
        Box::pin(async move {
            for message in messages {
                write(tx, message).await?;
                if message.id == poison {
                    return Err("poison".into());
                }
            }
            Ok(())
        })
    });
    handler.await
}

fn statuses(results: Vec<Result<Outcome, Error>>) -> Vec<Status> {
    results
        .into_iter()
        .map(|result| result.unwrap().status)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn g4_a_batch_is_one_transaction() {
    for consumer in both() {
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let ids: Vec<String> = (0..100).map(|number| format!("evt-{number}")).collect();
        let messages: Vec<_> = ids
            .iter()
            .map(|id| message("placed", id).context(&id[4..]))
            .collect();
        let results = process(&consumer, &mut client, &messages, "").await;
        assert_eq!(statuses(results), [Status::Processed; 100]);
        let results = process(&consumer, &mut client, &messages, "").await;
        assert_eq!(statuses(results), [Status::Duplicate; 100]);
        assert_eq!(inbox.ledger().len(), 100);
        assert_eq!(
            inbox.value::<i64>("SELECT count(DISTINCT xmin::text) FROM ledger"),
            1
        );
        assert!(process(&consumer, &mut client, &[], "").await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g5_a_poison_message_fails_alone() {
    for consumer in both() {
        let consumer = consumer.give_up_after(2);
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let ids = ["evt-1", "poison", "evt-3"];
        let messages = ids.map(|id| message("placed", id).context(id));
        let results = process(&consumer, &mut client, &messages, "poison").await;
        let is_processed: Vec<bool> = results.iter().map(Result::is_ok).collect();
        assert_eq!(is_processed, [true, false, true]);

        let results = process(&consumer, &mut client, &messages, "poison").await;
        let expected = [Status::Duplicate, Status::DeadLetter, Status::Duplicate];
        assert_eq!(statuses(results), expected);
        assert_eq!(inbox.ledger(), ["evt-1", "evt-3"]);
        assert_eq!(inbox.dead_letters(), ["poison|2|poison"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g6_a_batch_keeps_the_order_and_processes_what_it_releases() {
    let inbox = Inbox::new();
    let (orders, mut client) = (Consumer::sequence("orders"), inbox.connect().await);
    let in_context = |message_type, id, context| message(message_type, id).context(context);
    process(
        &orders,
        &mut client,
        &[in_context("shipped", "a-3", "a")],
        "",
    )
    .await;
    let messages = [
        in_context("placed", "b-1", "b"),
        in_context("paid", "a-2", "a"),
        in_context("paid", "b-2", "b"),
        in_context("placed", "a-1", "a"),
        in_context("placed", "b-1", "b"),
        Message::new("placed", "none", b""),
    ];
    let results = process(&orders, &mut client, &messages, "").await;
    use Status::{Buffered, Duplicate, Processed};
    let expected = [
        Processed, Buffered, Processed, Processed, Duplicate, Processed,
    ];
    assert_eq!(statuses(results), expected);
    assert_eq!(inbox.ledger(), ["none", "a-1", "b-1", "b-2", "a-2", "a-3"]);
}

/// Returns how many deadlocks there were. Sessions report them when they end.
fn deadlocks(inbox: &Inbox) -> i64 {
    let others = "SELECT count(*) FROM pg_stat_activity
                  WHERE datname = current_database() AND pid <> pg_backend_pid()";
    let have_ended = || (inbox.value::<i64>(others) == 0).then_some(());
    block_in_place(|| wait_for("the sessions to end", have_ended));
    inbox.value("SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()")
}

/// Two sessions process the same messages at the same time, one of them backwards.
#[tokio::test(flavor = "multi_thread")]
async fn g1_overlapping_batches_do_not_deadlock() {
    for consumer in both() {
        let inbox = Inbox::new();
        let name = inbox.database().name();
        inbox.execute(&format!(
            "ALTER DATABASE {name} SET deadlock_timeout = '10ms'"
        ));
        let meeting = Barrier::new(2);
        let work = async |is_backwards: bool| {
            let mut client = inbox.connect().await;
            let mut processed = Vec::new();
            for round in 0..50 {
                let ids: Vec<String> = (0..8).map(|number| format!("{round}-{number}")).collect();
                let mut messages: Vec<_> = ids
                    .iter()
                    .map(|id| message("placed", id).context(&**id))
                    .collect();
                if is_backwards {
                    messages.reverse();
                }
                meeting.wait().await;
                let batch = consumer
                    .process_batch(&mut client, &messages, |_, _| Box::pin(async { Ok(()) }));
                for (message, status) in messages.iter().zip(statuses(batch.await)) {
                    if status == Status::Processed {
                        processed.push(message.id.to_string());
                    }
                }
            }
            processed
        };
        let (one, other) = tokio::join!(work(false), work(true));
        let mut times = HashMap::new();
        for id in one.into_iter().chain(other) {
            *times.entry(id).or_insert(0) += 1;
        }
        assert_eq!(times.len(), 400);
        assert!(times.values().all(|times| *times == 1));
        assert_eq!(deadlocks(&inbox), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g6_only_the_poisons_fail_and_only_their_successors_wait() {
    for consumer in [Consumer::new("stream"), Consumer::sequence("stream")] {
        for is_named in [true, false] {
            let inbox = Inbox::with_stream();
            let (mut client, messages) = (inbox.connect().await, stream(200, 10));
            // The last one waits behind 055, so it has no chance to fail.
            let poisons = ["020", "055", "199", "075"];
            let results = consumer
                .process_batch(&mut client, &messages, |tx, it| {
                    poisoned(tx, it, &poisons, is_named)
                })
                .await;
            for (n, result) in results.into_iter().enumerate() {
                let waits = n > 20 && n % 10 == 0 || n > 55 && n % 10 == 5;
                assert_eq!(result.is_err(), [20, 55, 199].contains(&n), "{n}");
                match result {
                    Ok(outcome) => assert_eq!(outcome.status != Status::Processed, waits, "{n}"),
                    Err(error) => assert!(error.is_stored(), "{error}"),
                }
            }
            let attempts =
                "SELECT string_agg(concat_ws('|', idempotence_id, attempts, last_error), ' '
                ORDER BY idempotence_id) FROM sequenced_message WHERE attempts > 0";
            assert_eq!(
                inbox.value::<String>(attempts),
                "020|1|poison 055|1|poison 199|1|poison"
            );

            inbox.make_due();
            let patient = consumer.clone().retry_after(Duration::from_secs(3600));
            let sweep = patient.sweep_batch(&mut client, |tx, it| {
                poisoned(tx, it, &poisons[3..], is_named)
            });
            let swept = sweep.await.unwrap();
            assert_eq!((swept.processed, swept.failed), (18 + 2 + 1, 1));
            assert_eq!(inbox.value::<String>(attempts), "075|1|poison");

            inbox.make_due();
            consumer.sweep_batch(&mut client, write_all).await.unwrap();
            assert_stream(&inbox.ledger(), 200, 10);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_fails_as_a_whole_is_split_and_blames_nobody() {
    let inbox = Inbox::with_stream();
    let (mut client, messages, mut calls) = (inbox.connect().await, stream(8, 1), Vec::new());
    let results = Consumer::new("stream")
        .process_batch(&mut client, &messages, |tx, part| {
            calls.push(format!("{}+{}", part[0].id, part.len()));
            match part.len() {
                8 => Box::pin(async { Err(message("placed", "a stranger").failed("no")) }),
                4 => panic!("too many"),
                _ => write_all(tx, part),
            }
        })
        .await;
    assert_eq!(statuses(results), [Status::Processed; 8]);
    assert_eq!(calls.join(" "), "000+8 000+4 000+2 002+2 004+4 004+2 006+2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_may_exceed_the_limit_of_the_sql_functions() {
    for consumer in [Consumer::new("stream"), Consumer::sequence("stream")] {
        let inbox = Inbox::with_stream();
        let (mut client, messages) = (inbox.connect().await, stream(10_002, 1000));
        _ = consumer
            .process_batch(&mut client, &messages, write_all)
            .await;
        assert_stream(&inbox.ledger(), 10_002, 1000);
        assert_eq!(
            inbox.value::<i64>("SELECT count(DISTINCT xmin::text) FROM ledger"),
            1
        );
        assert_eq!(
            consumer.put_batch(&mut client, &messages).await.unwrap(),
            [false; 10_002]
        );
    }
}
