//! Drives the client's calls that the Rust example makes, with the line protocol of ../README.md.

use std::{env, io, process, time::Duration};

use sequential_inbox_client::{Consumer, HandlerError, Message};
use tokio_postgres::{Client, Config, NoTls, Transaction};

type Result<T> = std::result::Result<T, HandlerError>;

fn bytes(word: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(word.get(at..at + 2)?, 16).ok();
    (0..word.len()).step_by(2).map(byte).collect()
}

fn text(word: &str) -> Option<String> {
    String::from_utf8(bytes(word)?).ok()
}

fn parse(words: &[&str]) -> Message<'static> {
    let [id, kind] = [2, 5].map(|at| text(words[at]).unwrap_or_default());
    let mut message = match bytes(words[4]) {
        Some(payload) => Message::new(kind, id, payload),
        None => Message::tombstone(kind, id),
    };
    message.context = text(words[3]).map(Into::into);
    message.position = text(words[6]).and_then(|it| it.parse().ok());
    message
}

async fn handle(db: &Transaction<'_>, message: &Message<'_>, name: &str) -> Result<()> {
    let [id, context, kind] = [
        Some(&message.id),
        message.context.as_ref(),
        Some(&message.message_type),
    ]
    .map(|it| Some(it?.replace('\0', "\u{fffd}")));
    let payload = (!message.is_tombstone).then_some(&*message.payload);
    let sql = "SELECT effect($1, $2, $3, $4, $5, $6)";
    let row = db
        .query_one(
            sql,
            &[&name, &id, &context, &payload, &kind, &message.position],
        )
        .await?;
    match row.get(0) {
        "swallow" => drop(db.batch_execute("SELECT 1 / 0").await),
        end @ ("commit" | "rollback") => db.batch_execute(end).await?,
        "crash" => process::exit(1),
        "permanent" => return Err(message.failed_permanently("the handler refused")),
        "postpone" => return Err(message.postponed(Duration::from_secs(3600))),
        "raise" | "idle" => return Err("the handler failed \0".into()),
        _ => {}
    }
    Ok(())
}

async fn run(client: &mut Client, line: &str) -> Result<()> {
    let words: Vec<_> = line.split(' ').collect();
    let (name, message) = (&*text(words[1]).unwrap_or_default(), parse(&words));
    let consumer = Consumer::new(name).in_schema("inbox");
    match words[0] {
        "deliver" => {
            let processing =
                consumer.process(client, &message, |db, it| Box::pin(handle(db, it, name)));
            if let Err(error) = processing.await
                && !error.is_stored()
            {
                return Err(error.into());
            }
        }
        "drain" => {
            consumer
                .sweep(client, |db, it| Box::pin(handle(db, it, name)))
                .await?;
        }
        "autocommit" => {
            let sql = "SELECT inbox.inbox_take($1, $2, NULL, NULL)";
            client.query_one(sql, &[&name, &message.id]).await?;
        }
        unknown => return Err(unknown.into()),
    }
    Ok(())
}

async fn connect() -> Result<Client> {
    let (client, connection) = Config::new()
        .host(env::var("PGHOST")?)
        .port(env::var("PGPORT")?.parse()?)
        .user(env::var("PGUSER")?)
        .dbname(env::var("PGDATABASE")?)
        .connect(NoTls)
        .await?;
    tokio::spawn(connection);
    Ok(client)
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut client = connect().await?;
    for line in io::stdin().lines() {
        match run(&mut client, &line?).await {
            Ok(()) => println!("ok"),
            Err(error) => {
                println!("error {error:?}");
                client = connect().await?;
            }
        }
    }
    Ok(())
}
