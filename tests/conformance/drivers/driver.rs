//! Drives the Rust client with the line protocol of ../README.md.

use std::{collections::HashMap, env, io, process, sync::LazyLock, time::Duration};

use deadpool_postgres::{Manager, Pool};
use sequential_inbox_client::{Consumer, HandlerError, Message, Status, inbox};
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
    sync::Notify,
};
use tokio_postgres::{Config, NoTls, Row, Transaction, types::Type};
use tokio_util::sync::CancellationToken;

type Result<T> = std::result::Result<T, HandlerError>;

const HOUR: Duration = Duration::from_secs(3600);

static SCHEMA: LazyLock<String> = LazyLock::new(|| env::var("INBOX_SCHEMA").unwrap_or_default());
static RELEASE: Notify = Notify::const_new();

#[derive(Debug, thiserror::Error)]
#[error("charging the card failed")]
struct Wrapped(#[source] HandlerError);

fn bytes(word: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(word.get(at..at + 2)?, 16).ok();
    (0..word.len()).step_by(2).map(byte).collect()
}

fn text(word: &str) -> Option<String> {
    String::from_utf8(bytes(word)?).ok()
}

fn parse(words: &[&str]) -> Result<Message<'static>> {
    let [id, kind] = [2, 5].map(|at| text(words[at]).unwrap_or_default());
    let mut message = match bytes(words[4]) {
        Some(payload) => Message::new(kind, id, payload),
        None => Message::tombstone(kind, id),
    };
    message.context = text(words[3]).map(Into::into);
    message.position = text(words[6]).map(|it| it.parse()).transpose()?;
    message.headers = text(words[7]).as_deref().unwrap_or("null").parse()?;
    message.key = bytes(words[8]).map(Into::into);
    Ok(message)
}

async fn effect(db: &Transaction<'_>, message: &Message<'_>, name: &str) -> Result<Row> {
    let payload = (!message.is_tombstone).then_some(&*message.payload);
    let headers = (!message.headers.is_null()).then(|| message.headers.to_string());
    // After a separate prepare, the session would already look like that of a stalled handler.
    let row = db
        .query_typed_one(
            "SELECT effect($1, $2, $3, $4, $5, $6, $7, $8, $9)",
            &[
                (&name, Type::TEXT),
                (&message.id, Type::TEXT),
                (&message.context, Type::TEXT),
                (&payload, Type::BYTEA),
                (&message.message_type, Type::TEXT),
                (&message.position, Type::INT8),
                (&headers, Type::TEXT),
                (&message.key, Type::BYTEA),
                (&i32::try_from(message.attempts)?, Type::INT4),
            ],
        )
        .await?;
    Ok(row)
}

/// Logs how a handler with the fault `stall` ends. The client cancels one by dropping it.
struct Stall {
    is_released: bool,
}

impl Drop for Stall {
    fn drop(&mut self) {
        if !self.is_released {
            eprintln!("the handler was cancelled");
        }
        eprintln!("the handler has ended");
    }
}

async fn handle(db: &Transaction<'_>, message: &Message<'_>, name: &str) -> Result<()> {
    let wrap = |error| HandlerError::from(Wrapped(error));
    match effect(db, message, name).await?.get(0) {
        "raise" | "idle" => {
            let payload = String::from_utf8_lossy(&message.payload);
            return Err(format!("the handler failed € {payload} \0").into());
        }
        "caused" => return Err(wrap("the root cause".into())),
        #[expect(clippy::panic, reason = "this is the fault")]
        "panic" => panic!("the handler panicked"),
        "swallow" => drop(db.batch_execute("SELECT 1 / 0").await),
        end @ ("commit" | "rollback") => db.batch_execute(end).await?,
        "crash" => process::exit(1),
        "permanent" => return Err(message.failed_permanently("the handler refused")),
        "postpone" => return Err(message.postponed(HOUR)),
        "postpone_forever" => return Err(message.postponed(Duration::MAX)),
        "postpone_negative" => return Err(message.postponed(Duration::ZERO)),
        "wrapped_permanent" => return Err(wrap(message.failed_permanently("the handler refused"))),
        "wrapped_postpone" => return Err(wrap(message.postponed(HOUR))),
        "wrapped_deadlock" => {
            let result = db.batch_execute("SELECT deadlock()").await;
            result.map_err(|it| wrap(it.into()))?;
        }
        "pass_on" => {
            let other = format!("other.{name}");
            inbox::put(&other, message)
                .in_schema(&**SCHEMA)
                .run(db)
                .await?;
        }
        "stall" => {
            let mut stall = Stall { is_released: false };
            RELEASE.notified().await;
            stall.is_released = true;
            effect(db, message, name).await?;
        }
        _ => {}
    }
    Ok(())
}

fn new_consumer(name: &str) -> Result<Consumer> {
    let consumer = Consumer::new(name).in_schema(&*SCHEMA);
    Ok(match env::var("INBOX_TIMEOUT") {
        Ok(seconds) => consumer.timeout(Duration::from_secs(seconds.parse()?)),
        Err(_) => consumer,
    })
}

/// Starts the workers, whose end is that of the process. Returns their consumer.
fn work(name: &str, pool: &Pool) -> Result<Consumer> {
    let stop = CancellationToken::new();
    let consumer = new_consumer(name)?
        .give_up_after(5)
        .retry_after(HOUR)
        .lease(Duration::from_secs(5))
        .stop_with(stop.clone());
    let mut sigterm = signal(SignalKind::terminate())?;
    tokio::spawn(async move {
        sigterm.recv().await;
        stop.cancel();
        eprintln!("stopping");
    });
    let (team, name, pool) = (consumer.clone(), name.to_owned(), pool.clone());
    tokio::spawn(async move {
        let working = team.work(|| pool.get(), 3, |db, it| Box::pin(handle(db, it, &name)));
        let result = working.await.inspect_err(|error| eprintln!("{error}"));
        process::exit(result.is_err().into());
    });
    Ok(consumer)
}

async fn deliver(
    consumer: &Consumer,
    pool: &Pool,
    message: &Message<'_>,
    name: &str,
) -> Result<&'static str> {
    let mut client = pool.get().await?;
    let processing = consumer.process(&mut client, message, |db, it| {
        Box::pin(handle(db, it, name))
    });
    Ok(match processing.await.map(|it| it.status) {
        Ok(Status::Processed) => "processed",
        Ok(Status::NotTaken) => "not_taken",
        Ok(Status::Postponed) => "postponed",
        Ok(Status::DeadLetter) => "dead_letter",
        Ok(other) => return Err(format!("unexpected status {other:?}").into()),
        Err(error) if error.is_stored() => "retry",
        Err(error) => return Err(error.into()),
    })
}

/// Returns the answer to a command that succeeds.
async fn run(consumers: &mut HashMap<String, Consumer>, pool: &Pool, line: &str) -> Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    let (name, message) = (&*text(words[1]).unwrap_or_default(), parse(&words)?);
    let consumer = consumers.entry(name.into()).or_insert(new_consumer(name)?);
    match words[0] {
        "deliver" | "deliver_text" => {
            let outcome = deliver(consumer, pool, &message, name).await?;
            return Ok(format!("ok {outcome}"));
        }
        "put" => _ = consumer.put(&mut pool.get().await?, &message).await?,
        "drain" => {
            let mut client = pool.get().await?;
            let sweep = consumer.sweep(&mut client, |db, it| Box::pin(handle(db, it, name)));
            sweep.await?;
        }
        "work" => *consumer = work(name, pool)?,
        "release" => RELEASE.notify_waiters(),
        "autocommit" => {
            let sql = "SELECT inbox.inbox_take($1, $2, NULL, NULL)";
            pool.get()
                .await?
                .query_one(sql, &[&name, &message.id])
                .await?;
        }
        "install" => consumer.install(&mut pool.get().await?).await?,
        unknown => return Err(unknown.into()),
    }
    Ok("ok".into())
}

fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let mut config = Config::new();
    config
        .host(env::var("PGHOST")?)
        .port(env::var("PGPORT")?.parse()?)
        .user(env::var("PGUSER")?)
        .dbname(env::var("PGDATABASE")?);
    let pool = Pool::builder(Manager::new(config, NoTls))
        .max_size(6)
        .build()?;
    let (runtime, mut consumers) = (Runtime::new()?, HashMap::new());
    for line in io::stdin().lines() {
        match runtime.block_on(run(&mut consumers, &pool, &line?)) {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error {error:?}"),
        }
    }
    Ok(())
}
