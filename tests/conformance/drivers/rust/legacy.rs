//! The consumer of versions 0.3.0 to 0.8.0, which gets a connection with each call.

#![allow(deprecated)]

use deadpool_postgres::Pool;
use sequential_inbox_client::{Consumer, Error, HandlerFuture, Message, Outcome, Status};
use tokio_postgres::Transaction;
use tokio_util::sync::CancellationToken;

use crate::{
    Client, Options, Result, SCHEMA,
    handler::{Db, handle},
    spawn_workers,
};

pub struct Legacy {
    consumer: Consumer,
    pool: Pool,
    name: String,
}

pub fn new(pool: &Pool, name: &str, options: &Options) -> Legacy {
    let consumer = Consumer::new(name).in_schema(&*SCHEMA);
    let mut consumer = consumer
        .batch_size(options.batch_size.unwrap_or(1))
        .give_up_after(options.max_attempts);
    for (value, set) in [
        (options.backoff, Consumer::retry_after as fn(_, _) -> _),
        (options.lease, Consumer::lease),
        (options.timeout, Consumer::timeout),
        (options.shutdown_timeout, Consumer::shutdown_timeout),
        (options.poll_interval, Consumer::poll_interval),
    ] {
        consumer = value.into_iter().fold(consumer, set);
    }
    Legacy {
        consumer,
        pool: pool.clone(),
        name: name.to_owned(),
    }
}

fn handle_one<'t>(
    db: &'t Transaction<'t>,
    message: &'t Message<'_>,
    name: &'t str,
) -> HandlerFuture<'t> {
    Box::pin(handle(Db::TokioPostgres(db), message, name, true))
}

/// The handler of a batch is one handler for the client, so it has to notice itself if one message
/// has aborted or ended the transaction.
async fn handle_all(db: &Transaction<'_>, messages: &[&Message<'_>], name: &str) -> Result<()> {
    for message in messages {
        handle_one(db, message, name)
            .await
            .map_err(|it| message.failed(it))?;
        let check = db.batch_execute("SAVEPOINT intact; RELEASE intact").await;
        check.map_err(|it| message.failed(it))?;
    }
    Ok(())
}

fn outcome(result: std::result::Result<Outcome, Error>) -> Result<String> {
    let name = match result.map(|it| it.status) {
        Ok(Status::Processed) => "processed",
        Ok(Status::NotTaken) => "not_taken",
        Ok(Status::Postponed) => "postponed",
        Ok(Status::DeadLetter) => "dead_letter",
        Ok(other) => return Err(format!("unexpected status {other:?}").into()),
        Err(error) if error.is_stored() => "retry",
        Err(error) => return Err(error.into()),
    };
    Ok(name.to_owned())
}

impl Client for Legacy {
    async fn process(&self, message: &Message<'_>) -> Result<String> {
        let mut client = self.pool.get().await?;
        outcome(
            self.consumer
                .process(&mut client, message, |db, it| {
                    handle_one(db, it, &self.name)
                })
                .await,
        )
    }

    async fn process_batch(&self, messages: &[Message<'_>]) -> Result<Vec<String>> {
        let mut client = self.pool.get().await?;
        let processing = self
            .consumer
            .process_batch(&mut client, messages, |db, all| {
                Box::pin(handle_all(db, all, &self.name))
            });
        processing.await.into_iter().map(outcome).collect()
    }

    async fn put(&self, message: &Message<'_>) -> Result<()> {
        self.consumer
            .put(&mut self.pool.get().await?, message)
            .await?;
        Ok(())
    }

    async fn drain(&self) -> Result<()> {
        let mut client = self.pool.get().await?;
        self.consumer
            .sweep(&mut client, |db, it| handle_one(db, it, &self.name))
            .await?;
        Ok(())
    }

    fn work(&self, stop: CancellationToken) {
        let (consumer, pool, name) = (
            self.consumer.clone().stop_with(stop),
            self.pool.clone(),
            self.name.clone(),
        );
        spawn_workers(async move {
            let working = consumer.work(|| pool.get(), 3, |db, it| handle_one(db, it, &name));
            working.await.map(drop)
        });
    }

    fn is_alive(&self) -> bool {
        self.consumer.is_alive()
    }

    async fn install(&self) -> Result<()> {
        Ok(self.consumer.install(&mut self.pool.get().await?).await?)
    }
}
