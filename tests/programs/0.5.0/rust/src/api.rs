//! Uses each public item that the client 0.5.0 has in addition to those of 0.3.0. If this does not
//! compile, a program of a user does not compile either. So change the client, and not this file.

use std::time::Duration;

use deadpool_postgres::Pool;
use sequential_inbox::{
    Connection, Consumer, Error, HandlerError, Message, Outcome, Status, Swept,
};

fn can_be_spawned<F: Future + Send>(_: F) {}

fn consumer() -> Consumer {
    Consumer::new(String::from("billing"))
        .lease(Duration::from_secs(1))
        .poll_interval(Duration::from_secs(1))
        .drain_limit(10_usize)
}

pub fn values(outcome: Outcome, swept: Swept, error: Error) -> HandlerError {
    let _: Consumer = Consumer::plain("billing");
    let _: bool = outcome.status == Status::NotTaken && swept.more;
    if let Error::Handler { record_error, .. } = error {
        let _: Option<Box<Error>> = record_error;
    }
    let message: Message<'_> = Message::tombstone("placed", String::from("evt-1"));
    let _: bool = message.is_tombstone;
    message.failed("no")
}

pub async fn any_driver<C: Connection<P>, P>(connection: &mut C) -> Result<(), Error> {
    let messages = [Message::new("placed", "evt-1", b"{}")];
    let _: bool = consumer().put(connection, &messages[0]).await?;
    let _: Vec<bool> = consumer().put_batch(connection, &messages).await?;
    let _: Swept = consumer()
        .sweep_batch(connection, |_, batch: &[&Message<'_>]| {
            Box::pin(async move { Err(batch[0].failed("no")) })
        })
        .await?;
    Ok(())
}

pub fn workers(pool: Pool) {
    can_be_spawned(async move {
        let swept: Result<Swept, Error> = consumer()
            .work(
                || pool.get(),
                4,
                |transaction, message| {
                    Box::pin(async move {
                        transaction.execute("SELECT $1", &[&message.id]).await?;
                        Ok(())
                    })
                },
            )
            .await;
        swept
    });
}
