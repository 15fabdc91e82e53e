//! A loop for queues that are polled, such as Amazon SQS. It installs the inbox and a table `invoice` in your
//! database, and prints the outcomes of 30 messages. In a second run, all of them are duplicates.
//!
//! ```text
//! cargo run --package sequential-inbox --example poll -- "host=localhost dbname=shop"
//! ```

use std::{env, time::Duration};

use deadpool_postgres::{Manager, Pool};
use sequential_inbox_client::{HandlerError, Inbox, Message};
use tokio::time::sleep;
use tokio_postgres::{NoTls, Transaction};
use tokio_util::sync::CancellationToken;

async fn bill(db: &mut Transaction<'_>, message: &Message<'_>, (): ()) -> Result<(), HandlerError> {
    db.execute("INSERT INTO invoice (order_id) VALUES ($1)", &[&message.id])
        .await?;
    Ok(())
}

/// Processes messages until the queue is empty. A real service goes on until its shutdown.
async fn consume(queue: &mut Queue, inbox: &Inbox<Pool>) -> Result<(), HandlerError> {
    let billing = inbox.consumer("billing", bill, ()).batch_size(10);
    let stop = CancellationToken::new();
    let reader = async {
        while let Some(received) = queue.receive() {
            let messages: Vec<_> = received
                .iter()
                .map(|(id, body)| Message::new("order.placed", id, body.as_bytes()))
                .collect();
            match billing.process_batch(&messages).await {
                Ok(outcomes) => {
                    for ((id, _), outcome) in received.iter().zip(outcomes) {
                        println!("{id}: {outcome}");
                        queue.delete(id);
                    }
                }
                // The queue delivers the messages again when they become visible.
                Err(error) => {
                    eprintln!("a batch was not processed: {error}");
                    sleep(Duration::from_secs(1)).await;
                }
            }
        }
        stop.cancel();
        Ok(())
    };
    tokio::try_join!(billing.work(4, stop.cancelled()), reader)?;
    Ok(())
}

/// Stands for the client of your queue. SQS returns up to ten messages at once. A message that is
/// not deleted becomes visible again.
struct Queue {
    /// Ids and bodies. The id comes from the producer, in a message attribute or in the body. SQS
    /// makes its own `MessageId` whenever the producer sends the message, so do not use that.
    messages: Vec<(String, String)>,
}

impl Queue {
    fn new(ids: impl IntoIterator<Item = String>) -> Self {
        Self {
            messages: ids.into_iter().map(|id| (id, "{}".to_owned())).collect(),
        }
    }

    fn receive(&self) -> Option<Vec<(String, String)>> {
        self.messages.chunks(10).next().map(Vec::from)
    }

    fn delete(&mut self, id: &str) {
        if let Some(place) = self.messages.iter().position(|(it, _)| it == id) {
            self.messages.remove(place);
        }
    }
}

/// Prepares the database of this connection string, and empties a queue into it.
pub async fn run(dsn: &str) -> Result<(), HandlerError> {
    let pool = Pool::builder(Manager::new(dsn.parse()?, NoTls))
        .max_size(6)
        .build()?;
    let table = "CREATE TABLE IF NOT EXISTS invoice (order_id text)";
    pool.get().await?.batch_execute(table).await?;
    let inbox = Inbox::new(pool);
    inbox.install().await?;

    // The producer has sent half of the messages twice.
    let ids = (0..30).map(|number| format!("evt-{}", number % 20));
    consume(&mut Queue::new(ids), &inbox).await
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    tracing_subscriber::fmt().init(); // shows the failures of handlers
    run(&env::args().nth(1).ok_or("expected a connection string")?).await
}
