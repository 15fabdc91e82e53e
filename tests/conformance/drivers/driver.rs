//! Drives the Rust client with the line protocol of ../README.md.

use std::{
    collections::HashMap,
    env, io, mem, process,
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use deadpool_postgres::{Manager, Pool};
use sequential_inbox_client::{Consumer, Error, HandlerError, Message, Outcome, Status, inbox};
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
/// How many consumers are working.
static TEAMS: AtomicUsize = AtomicUsize::new(0);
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

/// The handler of a batch is one handler for the client, so it has to notice itself if one message
/// has aborted or ended the transaction.
async fn handle_all(db: &Transaction<'_>, messages: &[&Message<'_>], name: &str) -> Result<()> {
    for message in messages {
        handle(db, message, name)
            .await
            .map_err(|it| message.failed(it))?;
        let check = db.batch_execute("SAVEPOINT intact; RELEASE intact").await;
        check.map_err(|it| message.failed(it))?;
    }
    Ok(())
}

fn new_consumer(name: &str) -> Result<Consumer> {
    let mut consumer = Consumer::new(name).in_schema(&*SCHEMA);
    for (variable, set) in [
        ("INBOX_TIMEOUT", Consumer::timeout as fn(_, _) -> _),
        ("INBOX_SHUTDOWN_TIMEOUT", Consumer::shutdown_timeout),
        ("INBOX_POLL_INTERVAL", Consumer::poll_interval),
    ] {
        if let Ok(seconds) = env::var(variable) {
            consumer = set(consumer, Duration::from_secs_f64(seconds.parse()?));
        }
    }
    if let Ok(size) = env::var("INBOX_BATCH_SIZE") {
        consumer = consumer.batch_size(size.parse()?);
    }
    Ok(consumer)
}

/// Starts the workers of a consumer, and returns it. The process ends with the last ones.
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
    TEAMS.fetch_add(1, SeqCst);
    tokio::spawn(async move {
        let working = team.work(|| pool.get(), 3, |db, it| Box::pin(handle(db, it, &name)));
        let result = working.await.inspect_err(|error| eprintln!("{error}"));
        if result.is_err() || TEAMS.fetch_sub(1, SeqCst) == 1 {
            process::exit(result.is_err().into());
        }
    });
    Ok(consumer)
}

fn outcome(result: std::result::Result<Outcome, Error>) -> Result<&'static str> {
    Ok(match result.map(|it| it.status) {
        Ok(Status::Processed) => "processed",
        Ok(Status::NotTaken) => "not_taken",
        Ok(Status::Postponed) => "postponed",
        Ok(Status::DeadLetter) => "dead_letter",
        Ok(other) => return Err(format!("unexpected status {other:?}").into()),
        Err(error) if error.is_stored() => "retry",
        Err(error) => return Err(error.into()),
    })
}

#[derive(Default)]
struct State {
    consumers: HashMap<String, Consumer>,
    queue: Vec<Message<'static>>,
}

/// Returns the answer to a command that succeeds.
async fn run(state: &mut State, pool: &Pool, line: &str) -> Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    let (name, message) = (&*text(words[1]).unwrap_or_default(), parse(&words)?);
    let consumer = state
        .consumers
        .entry(name.into())
        .or_insert(new_consumer(name)?);
    match words[0] {
        "deliver" | "deliver_text" => {
            let mut client = pool.get().await?;
            let processing = consumer.process(&mut client, &message, |db, it| {
                Box::pin(handle(db, it, name))
            });
            return Ok(format!("ok {}", outcome(processing.await)?));
        }
        "queue" | "queue_text" => state.queue.push(message),
        "deliver_batch" => {
            let (messages, mut client) = (mem::take(&mut state.queue), pool.get().await?);
            let processing = consumer.process_batch(&mut client, &messages, |db, all| {
                Box::pin(handle_all(db, all, name))
            });
            let words = [Ok("ok")]
                .into_iter()
                .chain(processing.await.into_iter().map(outcome));
            return Ok(words.collect::<Result<Vec<_>>>()?.join(" "));
        }
        "alive" => return Ok(format!("ok {}", consumer.is_alive())),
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
        .max_size(10)
        .build()?;
    let (runtime, mut state) = (Runtime::new()?, State::default());
    for line in io::stdin().lines() {
        match runtime.block_on(run(&mut state, &pool, &line?)) {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error {error:?}"),
        }
    }
    Ok(())
}
