//! An ordered consumer with retries. It needs the inbox in the schema `inbox`, and:
//!
//! ```sql
//! SELECT inbox.inbox_declare_sequence('billing', ordering => 'arrival');
//! CREATE TABLE ledger (message_id text, context text, payload bytea);
//! ```
//!
//! Run it with `DATABASE_URL=postgres://localhost/shop cargo run --package sequential-inbox-example`.

use deadpool_postgres::{Manager, Pool};
use sequential_inbox::{Consumer, HandlerError, HandlerFuture, Message};
use tokio_postgres::{NoTls, Transaction};

fn handle<'t>(tx: &'t Transaction<'t>, it: &'t Message<'_>) -> HandlerFuture<'t> {
    Box::pin(async move {
        let sql = "INSERT INTO ledger (message_id, context, payload) VALUES ($1, $2, $3)";
        tx.execute(sql, &[&it.id, &it.context, &it.payload]).await?;
        Ok(())
    })
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    let database = std::env::var("DATABASE_URL")?.parse()?;
    let pool = Pool::builder(Manager::new(database, NoTls))
        .max_size(8)
        .build()?;
    let billing = Consumer::new("billing").in_schema("inbox");

    let broker = async {
        for id in ["evt-1", "evt-2", "evt-1"] {
            let message = Message::new("order.paid", id, b"{}").context("order-4711");
            let mut client = pool.get().await?;
            match billing.process(&mut client, &message, handle).await {
                Err(error) if !error.is_stored() => return Err(HandlerError::from(error)),
                _ => println!("acknowledge {id}"),
            }
        }
        Ok(())
    };
    // Until Ctrl-C, four workers process retries and the messages that have waited for them.
    let workers = async { Ok(billing.work(|| pool.get(), 4, handle).await?) };
    tokio::try_join!(broker, workers)?;
    Ok(())
}
