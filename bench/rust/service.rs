//! The Rust services of ../src/program.rs. `simple` and `bulk` are those of docs/rust.md as printed, and a second argument
//! chooses a variant with the same handler. In those that fail or are slow, a third one says how rarely.
//! `tokio-postgres` and `postgres` have the simple handler for those drivers.

mod by_hand;
mod drivers;

use std::{env, future, sync::LazyLock, time::Duration};

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use sequential_inbox_client::{
    HandlerError, Message,
    consumer::{Consumer, Pool},
    inbox::{Handled, Key},
    kafka::{ClientConfig, Kafka},
};
use sqlx::{PgPool, Postgres, pool::PoolConnection, postgres::PgPoolOptions};

// The variants are children of their guide's module, so that they can use its private items.
#[path = "."]
mod simple_guide {
    include!(concat!(env!("OUT_DIR"), "/rust/src/main.rs"));
    pub(crate) mod simple;
}

#[path = "."]
mod bulk_guide {
    include!(concat!(env!("OUT_DIR"), "/rust-bulk/src/main.rs"));
    pub(crate) mod bulk;
}

async fn connect() -> anyhow::Result<PgPool> {
    let options = PgPoolOptions::new().max_connections(21);
    Ok(options.connect(&env::var("DATABASE_URL")?).await?)
}

async fn acquire(pool: &PgPool, count: usize) -> sqlx::Result<Vec<PoolConnection<Postgres>>> {
    try_join_all((0..count).map(|_| pool.acquire())).await
}

/// The consumer's name is among those of the aged inbox.
fn key_of<'m>(message: &'m Message<'_>) -> Key<'m> {
    Key::new("plain", &message.id).in_schema("inbox")
}

fn require_processed(handled: Handled) -> anyhow::Result<()> {
    ensure!(matches!(handled, Handled::Processed), "{handled:?}");
    Ok(())
}

fn config() -> anyhow::Result<ClientConfig> {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", env::var("BROKERS")?)
        .set("group.id", env::var("GROUP")?);
    Ok(config)
}

/// Runs the guide's call. The backoff is short, so that a sample includes the retries.
async fn serve(
    orders: Consumer<impl Pool>,
    identify: impl AsyncFn(&mut Message<'_>) -> Result<(), HandlerError> + Clone,
) -> anyhow::Result<()> {
    let orders = orders
        .timeout(Duration::from_secs(20))
        .backoff(Duration::from_secs(1));
    let kafka = Kafka::new(&config()?, [env::var("TOPIC")?]).identify(identify);
    Ok(kafka.run(&orders, future::pending::<()>()).await?)
}

static ONE_IN: LazyLock<u32> = LazyLock::new(|| {
    env::args()
        .nth(3)
        .and_then(|it| it.parse().ok())
        .unwrap_or(100)
});

/// Chooses one message in [`ONE_IN`]. An id begins with a random number.
fn is_chosen(message: &Message<'_>) -> bool {
    u32::from_str_radix(&message.id[..8], 16).is_ok_and(|it| it.is_multiple_of(*ONE_IN))
}

/// Fails the first attempt of a chosen message.
fn fail_sometimes(message: &Message<'_>) -> anyhow::Result<()> {
    ensure!(
        !is_chosen(message) || message.attempts > 0,
        "failed on purpose"
    );
    Ok(())
}

fn main() -> anyhow::Result<()> {
    let (handler, variant) = (env::args().nth(1), env::args().nth(2));
    match handler.as_deref() {
        Some("simple") => simple_guide::simple::run(variant.as_deref()),
        Some("bulk") => bulk_guide::bulk::run(variant.as_deref()),
        Some("tokio-postgres") => drivers::run_async(&variant.unwrap_or_default()),
        Some("postgres") => drivers::run_blocking(&variant.unwrap_or_default()),
        _ => bail!("expected `simple`, `bulk`, `tokio-postgres` or `postgres`"),
    }
}
