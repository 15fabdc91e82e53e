//! What the conformance suite cannot see of bulk handlers: `parse`, and one that ends its transaction and writes on.

use std::sync::mpsc;

use anyhow::Result;
use sequential_inbox_client::{
    Message,
    consumer::Outcome::{DeadLetter, NotTaken, Processed},
};
use tokio_postgres::Transaction;
use tokio_util::sync::CancellationToken;

use crate::{
    consumer::inbox,
    ended::ENDED,
    setting::{Inbox, assert_stream, stream},
};

async fn write_after_rollback(
    db: &mut Transaction<'_>,
    list: &[Message<'_>],
    stop: CancellationToken,
) -> Result<()> {
    stop.cancel();
    db.batch_execute("ROLLBACK").await?;
    let ids = Vec::from_iter(list.iter().map(|it| &*it.id));
    db.execute("INSERT INTO ledger SELECT unnest($1::text[])", &[&ids])
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_that_has_ended_its_transaction_does_not_run_again() {
    let (database, messages) = (Inbox::with_stream(), stream(4, 3));
    let consumer = inbox(database.pool(2)).bulk_consumer(
        "stream",
        write_after_rollback,
        CancellationToken::new(),
    );
    let outcomes = consumer.process_batch(&messages).await.unwrap();
    assert_eq!(outcomes, [DeadLetter, DeadLetter, DeadLetter, NotTaken]);
    assert_eq!((database.count("ledger"), database.count(ENDED)), (4, 3));
    assert_eq!(
        consumer.process_batch(&messages).await.unwrap(),
        [NotTaken; 4]
    );
    assert_eq!(consumer.poll(10).await.unwrap(), []);
    assert_stream(&database.ledger(), 4, 3);
    let warned =
        "SELECT idempotence_id FROM inbox_dead_letters WHERE last_error ~ 'behind it up to 003'";
    assert_eq!(database.value::<String>(warned), "000");
}

/// Here a dead letter blocks nothing, and the handler also stops the workers, which then give messages back.
#[tokio::test(flavor = "multi_thread")]
async fn workers_dead_letter_the_whole_list() {
    let (database, stop) = (Inbox::new(), CancellationToken::new());
    database.execute(
        "SELECT inbox_declare_sequence('stream', ordering => 'arrival', on_failure => 'skip')",
    );
    let consumer =
        inbox(database.pool(2)).bulk_consumer("stream", write_after_rollback, stop.clone());
    for message in stream(6, 2) {
        consumer.put(&message).await.unwrap();
    }
    consumer.work(1, stop.cancelled()).await.unwrap();
    assert_stream(&database.ledger(), 6, 2);
    assert_eq!(database.count("inbox_dead_letters"), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn parse_names_its_message() {
    async fn handler(
        _: &mut Transaction<'_>,
        list: &[Message<'_>],
        lengths: mpsc::Sender<usize>,
    ) -> Result<()> {
        lengths.send(list.len())?;
        Ok(list.iter().try_for_each(Message::parse::<()>)?)
    }
    let (database, mut messages, (sender, lengths)) =
        (Inbox::with_stream(), stream(6, 6), mpsc::channel());
    for place in [0, 1, 3, 4, 5] {
        messages[place].payload = b"null".into();
    }
    let consumer = inbox(database.pool(1)).bulk_consumer("stream", handler, sender);
    let mut expected = [Processed; 6];
    expected[2] = DeadLetter;
    assert_eq!(consumer.process_batch(&messages).await.unwrap(), expected);
    assert_eq!(Vec::from_iter(lengths.try_iter()), [6, 2, 1, 3]);
}
