//! The consumer that has a pool and a handler.

use deadpool_postgres::Pool as Deadpool;
use sequential_inbox_client::{
    Inbox, Message,
    consumer::{Consumer, Pool},
};
use sqlx::{PgConnection, PgPool};
use tokio_postgres::Transaction;
use tokio_util::sync::CancellationToken;

use crate::{
    Client, Options, Result,
    handler::{Db, handle},
    spawn_workers,
};

pub struct Pooled<P: Pool>(Inbox<P>, Consumer<P>);

pub fn with_sqlx(inbox: &Inbox<PgPool>, name: &str, options: &Options) -> Pooled<PgPool> {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, name: String) -> Result<()> {
        handle(Db::Sqlx(db), message, &name, false).await
    }
    let consumer = inbox.consumer(name, handler, name.to_owned());
    Pooled(inbox.clone(), configure(consumer, options))
}

pub fn with_tokio_postgres(
    inbox: &Inbox<Deadpool>,
    name: &str,
    options: &Options,
) -> Pooled<Deadpool> {
    async fn handler(db: &mut Transaction<'_>, message: &Message<'_>, name: String) -> Result<()> {
        handle(Db::TokioPostgres(db), message, &name, false).await
    }
    let consumer = inbox.consumer(name, handler, name.to_owned());
    Pooled(inbox.clone(), configure(consumer, options))
}

fn configure<P: Pool>(consumer: Consumer<P>, options: &Options) -> Consumer<P> {
    let mut consumer = consumer
        .batch_size(options.batch_size)
        .concurrency(options.concurrency)
        .max_attempts(options.max_attempts);
    for (value, set) in [
        (options.backoff, Consumer::backoff as fn(_, _) -> _),
        (options.lease, Consumer::lease),
        (options.timeout, Consumer::timeout),
        (options.shutdown_timeout, Consumer::shutdown_timeout),
        (options.poll_interval, Consumer::poll_interval),
    ] {
        consumer = value.into_iter().fold(consumer, set);
    }
    consumer
}

impl<P: Pool> Client for Pooled<P> {
    async fn process(&self, message: &Message<'_>) -> Result<String> {
        Ok(self.1.process(message).await?.to_string())
    }

    async fn process_batch(&self, messages: &[Message<'_>]) -> Result<Vec<String>> {
        Ok(self
            .1
            .process_batch(messages)
            .await?
            .iter()
            .map(ToString::to_string)
            .collect())
    }

    async fn put(&self, message: &Message<'_>) -> Result<()> {
        Ok(self.1.put(message).await?)
    }

    async fn drain(&self) -> Result<()> {
        while let [message] = &*self.1.poll(1).await? {
            self.1.process(message).await?;
        }
        Ok(())
    }

    fn work(&self, stop: CancellationToken) {
        spawn_workers(self.1.work(3, stop.cancelled_owned()));
    }

    fn is_alive(&self) -> bool {
        self.1.is_alive()
    }

    async fn install(&self) -> Result<()> {
        Ok(self.0.install().await?)
    }
}
