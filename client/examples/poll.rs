//! A loop for queues that are polled, such as Amazon SQS.
//!
//! ```text
//! cargo run --example poll --features deadpool -- "host=localhost dbname=shop"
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

/// Processes messages until the token is cancelled.
pub async fn consume(
    queue: &mut Queue,
    inbox: &Inbox<Pool>,
    stop: &CancellationToken,
) -> Result<(), HandlerError> {
    let billing = inbox.consumer("billing", bill, ()).batch_size(10);
    let reader = async {
        while let Some(received) = stop.run_until_cancelled(queue.receive()).await {
            let messages: Vec<_> = received
                .iter()
                .map(|(id, body)| Message::new("order.placed", id, body.as_bytes()))
                .collect();
            match billing.process_batch(&messages).await {
                Ok(_) => received.iter().for_each(|(id, _)| queue.delete(id)),
                // The queue delivers the messages again when they become visible.
                Err(error) => eprintln!("a batch was not processed: {error}"),
            }
        }
        Ok(())
    };
    tokio::try_join!(billing.work(4, stop.cancelled()), reader)?;
    Ok(())
}

/// Stands for the client of your queue. SQS returns up to ten messages at once. A message that is
/// not deleted becomes visible again.
pub struct Queue {
    /// Ids and bodies. The id comes from the producer, in a message attribute or in the body. SQS
    /// makes its own `MessageId` whenever the producer sends the message, so do not use that.
    messages: Vec<(String, String)>,
}

impl Queue {
    /// Creates a queue with messages.
    pub fn new(ids: impl IntoIterator<Item = String>) -> Self {
        Self {
            messages: ids.into_iter().map(|id| (id, "{}".to_owned())).collect(),
        }
    }

    async fn receive(&mut self) -> Vec<(String, String)> {
        while self.messages.is_empty() {
            sleep(Duration::from_secs(1)).await;
        }
        self.messages.iter().take(10).cloned().collect()
    }

    fn delete(&mut self, id: &str) {
        if let Some(place) = self.messages.iter().position(|(it, _)| it == id) {
            self.messages.remove(place);
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    let dsn = env::args().nth(1).ok_or("expected a connection string")?;
    let pool = Pool::builder(Manager::new(dsn.parse()?, NoTls))
        .max_size(6)
        .build()?;

    let stop = CancellationToken::new();
    let ctrl_c = stop.clone();
    tokio::spawn(async move { tokio::signal::ctrl_c().await.map(|()| ctrl_c.cancel()) });
    // The producer has sent half of the messages twice.
    let ids = (0..30).map(|number| format!("evt-{}", number % 20));
    consume(&mut Queue::new(ids), &Inbox::new(pool), &stop).await
}
