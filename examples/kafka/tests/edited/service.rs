//! A service with several topics, and with the id and the context in the payload. The other two in this folder do the same.

#[rustfmt::skip] // its folder has another format
#[path = "../../src/handler.rs"]
mod handler;

use std::{collections::HashMap, env, path::PathBuf, time::Duration};

use sequential_inbox_client::{
    Inbox,
    kafka::{ClientConfig, Kafka},
};
use sqlx::PgPool;
use tokio::signal::unix::{SignalKind, signal};

#[derive(serde::Deserialize)]
struct Event {
    id: String,
    order: String,
    /// This file stands for a schema registry, which is down while it is missing.
    schema: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let orders = Inbox::new(PgPool::connect(&env::var("DATABASE_URL")?).await?)
        .consumer("orders", handler::reserve, ())
        .concurrency(4)
        .shutdown_timeout(Duration::from_secs(1));
    let options: HashMap<String, String> = serde_json::from_str(&env::var("KAFKA_OPTIONS")?)?;
    let mut config = ClientConfig::from_iter(options);
    config
        .set("bootstrap.servers", env::var("BROKERS")?)
        .set("group.id", env::var("GROUP")?);
    let kafka = Kafka::new(&config, env::var("TOPIC")?.split(',')).identify(async |message| {
        let event: Event = serde_json::from_slice(&message.payload)?;
        event.schema.map(std::fs::read).transpose()?;
        (message.id, message.context) = (event.id.into(), Some(event.order.into()));
        Ok(())
    });
    let mut terminate = signal(SignalKind::terminate())?;
    // A service with other tasks would spawn the call, so its future must be `Send`.
    let running = tokio::spawn(async move { kafka.run(&orders, terminate.recv()).await });
    Ok(running.await??)
}
