//! A service whose every step a test can watch and hold up. The other two in this folder do the same.
//!
//! It prints each record that it reads. Its handler reserves the product whose number is the payload.
//!
//! | payload | the handler |
//! |---|---|
//! | `crash` | ends the process |
//! | `hang` | never returns |
//! | `later` | postpones its message after 200 ms |
//!
//! | header `identify` | `identify` |
//! |---|---|
//! | `registry` | fails while `REGISTRY_FILE` is missing, as if a schema registry were down |
//! | `edit` | changes the payload |
//! | `unparsable` | fails with a parser's error, whose text is long and not in ASCII |
//! | `permanent` | gives the record up |
//! | `ignore` | ignores the record |
//! | `event` | reads the record as a CloudEvent |
//!
//! Environment variables set its options. `LIST_SIZE` makes the handler a bulk handler, and `LOG_OUTCOMES` prints what
//! the metrics count. `LOG_READINESS` prints each change of `is_ready`.

use std::{collections::HashMap, env, fs, future, process, slice, str::FromStr, time::Duration};

use sequential_inbox_client::{
    HandlerError, Inbox, Message, Permanent, Postpone, cloudevents,
    consumer::Consumer,
    kafka::{ClientConfig, Ignore, Kafka},
};
use serde::de::Error;
use sqlx::{PgConnection, PgPool};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::{filter::LevelFilter, fmt::format::FmtSpan};

const RESERVE: &str = "
    INSERT INTO reservation (sku, message_id, order_id)
    SELECT * FROM unnest($1::text[]::int[], $2::text[], $3::text[])";

async fn identify(message: &mut Message<'_>) -> Result<(), HandlerError> {
    println!("read {}.", message.id);
    match message.headers["identify"].as_str() {
        Some("registry") => drop(fs::read(env::var("REGISTRY_FILE")?)?),
        Some("edit") => message.payload = b"2".into(),
        Some("unparsable") => Err(serde_json::Error::custom(format!("no €{:x<3000}", "")))?,
        Some("permanent") => Err(Permanent::new("given up"))?,
        Some("ignore") => Err(anyhow::Error::new(Ignore))?,
        Some("event") => cloudevents::identify(message).await?,
        _ => (),
    }
    Ok(())
}

async fn reserve(db: &mut PgConnection, message: &Message<'_>, (): ()) -> anyhow::Result<()> {
    match &*message.payload {
        b"crash" => process::exit(1),
        b"hang" => future::pending().await,
        b"later" => {
            tokio::time::sleep(Duration::from_millis(200)).await;
            Err(Postpone::new(Duration::ZERO).into())
        }
        _ => Ok(reserve_all(db, slice::from_ref(message), ()).await?),
    }
}

async fn reserve_all(db: &mut PgConnection, list: &[Message<'_>], (): ()) -> sqlx::Result<()> {
    let products = Vec::from_iter(list.iter().map(|it| Message::text_of(&it.payload)));
    let ids = Vec::from_iter(list.iter().map(|it| &*it.id));
    let orders = Vec::from_iter(list.iter().map(|it| it.context.as_deref()));
    let insert = sqlx::query(RESERVE).bind(products).bind(ids).bind(orders);
    insert.execute(db).await.map(drop)
}

async fn log_readiness(orders: Consumer<PgPool>) {
    let mut last = None;
    loop {
        let is_ready = orders.is_ready();
        if last.replace(is_ready) != Some(is_ready) {
            println!("ready: {is_ready}.");
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    env::var(name).ok()?.parse().ok()
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // The metrics get the outcome of each span. `client/tests` checks that, so this service need not compile them.
    // Ignored records have a line of the debug level instead of a span.
    let (spans, level) = match env::var("LOG_OUTCOMES") {
        Ok(_) => (FmtSpan::CLOSE, LevelFilter::DEBUG),
        Err(_) => (FmtSpan::NONE, LevelFilter::INFO),
    };
    let log = tracing_subscriber::fmt().with_ansi(false);
    log.with_span_events(spans).with_max_level(level).init();

    let seconds = |name, default| Duration::from_secs(variable(name).unwrap_or(default));
    let inbox = Inbox::new(PgPool::connect(&env::var("DATABASE_URL")?).await?);
    let name = env::var("CONSUMER").unwrap_or("orders".into());
    let orders = match variable("LIST_SIZE") {
        Some(size) => inbox.bulk_consumer(name, reserve_all, ()).batch_size(size),
        None => inbox.consumer(name, reserve, ()),
    };
    let orders = orders
        .concurrency(variable("CONCURRENCY").unwrap_or(4))
        .max_attempts(2)
        .backoff(Duration::ZERO)
        .lease(seconds("LEASE_SECONDS", 30))
        .shutdown_timeout(seconds("SHUTDOWN_SECONDS", 1));

    if env::var("LOG_READINESS").is_ok() {
        tokio::spawn(log_readiness(orders.clone()));
    }

    let options: HashMap<String, String> = serde_json::from_str(&env::var("KAFKA_OPTIONS")?)?;
    let mut config = ClientConfig::from_iter(options);
    config.set("group.id", env::var("GROUP")?);
    config.set("bootstrap.servers", env::var("BROKERS")?);
    let kafka = Kafka::new(&config, env::var("TOPIC")?.split(','))
        .finish_on_stop(env::var("FINISH_ON_STOP").is_ok())
        .identify(identify);
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(kafka.run(&orders, terminate.recv()).await?)
}
