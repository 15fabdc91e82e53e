//! An ordered consumer with retries. It needs the inbox in the schema `inbox`, and:
//!
//! ```sql
//! SELECT inbox.inbox_declare_sequence('billing', ordering => 'arrival');
//! CREATE TABLE ledger (message_id text, context text, payload bytea);
//! ```
//!
//! Run it with `DATABASE_URL=postgres://localhost/shop cargo run --package sequential-inbox-example`.

use std::{env, time::Duration};

use deadpool_postgres::{Manager, Pool};
use sequential_inbox_client::{HandlerError, Inbox, Message};
use tokio::{signal, time::sleep};
use tokio_postgres::{NoTls, Transaction};
use tokio_util::sync::CancellationToken;

/// Your business logic. Its writes commit together with the message's claim.
async fn handle(db: &mut Transaction<'_>, m: &Message<'_>, (): ()) -> Result<(), HandlerError> {
    let sql = "INSERT INTO ledger (message_id, context, payload) VALUES ($1, $2, $3)";
    let payload = (!m.is_tombstone).then_some(&m.payload);
    db.execute(sql, &[&m.id, &m.context, &payload]).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    tracing_subscriber::fmt::init(); // The client logs each failure, without the payload.
    let manager = Manager::new(env::var("DATABASE_URL")?.parse()?, NoTls);
    let pool = Pool::builder(manager).max_size(8).build()?;
    let stop = CancellationToken::new();
    let billing = Inbox::new(pool).consumer("billing", handle, ());

    let ctrl_c = async {
        signal::ctrl_c().await?;
        stop.cancel();
        Ok::<_, HandlerError>(())
    };
    let broker = async {
        for id in ["evt-1", "evt-2", "evt-1"] {
            let message = Message::new("order.paid", id, b"{}").context("order-4711");
            while !stop.is_cancelled() {
                let Err(error) = billing.process(&message).await else {
                    println!("acknowledge {id}");
                    break;
                };
                eprintln!("{id} will be repeated: {error}");
                sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    };
    // Four workers process retries and the messages that have waited for them.
    let workers = billing.work(4, stop.cancelled());
    tokio::try_join!(ctrl_c, broker, async { Ok(workers.await?) })?;
    Ok(())
}
