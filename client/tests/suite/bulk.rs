//! What the conformance suite cannot see of bulk handlers: in Rust, one can end its transaction and go on writing.

use anyhow::Result;
use sequential_inbox_client::{
    Message,
    consumer::Outcome::{DeadLetter, NotTaken},
};
use tokio_postgres::Transaction;
use tokio_util::sync::CancellationToken;

use crate::{
    consumer::inbox,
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
