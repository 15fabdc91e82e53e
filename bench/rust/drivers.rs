//! The guide's simple handler with tokio-postgres and with the blocking postgres: behind a hand-written inbox, behind
//! `Key::process`, and in the Kafka loop. The handler prepares nothing, because a consumer's cannot keep a statement.

use std::env;

use anyhow::bail;
use futures_util::future::try_join_all;
use sequential_inbox_client::{HandlerError, Inbox, Message};
use tokio::task::block_in_place;
use tokio_postgres::{Client, NoTls, Statement, Transaction, types::Type};

use crate::{
    by_hand::{self, CLAIM},
    key_of, require_processed, serve,
};

// As in the guide's service.
const CONCURRENCY: usize = 16;
const POOL_SIZE: usize = 21;

const UPDATE: &str = "UPDATE stock SET available = available - 1 WHERE sku = $1";
const INSERT: &str = "INSERT INTO reservation (sku, message_id, order_id) VALUES ($1, $2, $3)";

#[derive(serde::Deserialize)]
struct Item {
    sku: i32,
}

#[tokio::main]
pub(crate) async fn run_async(variant: &str) -> anyhow::Result<()> {
    let url = env::var("DATABASE_URL")?;
    if variant == "loop" {
        let manager = deadpool_postgres::Manager::new(url.parse()?, NoTls);
        let pool = deadpool_postgres::Pool::builder(manager).max_size(POOL_SIZE);
        let orders = Inbox::new(pool.build()?).consumer("orders", reserve, ());
        return serve(orders.concurrency(CONCURRENCY), async |_| Ok(())).await;
    }
    let connect = async |_| {
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
        tokio::spawn(connection);
        client.prepare(CLAIM).await.map(|claim| (client, claim))
    };
    let lanes = try_join_all((0..CONCURRENCY).map(connect)).await?;
    match variant {
        "by-hand" => by_hand::receive(lanes, 1, |db, it| Box::pin(claim_by_hand(db, it))).await,
        "key" => by_hand::receive(lanes, 1, |db, it| Box::pin(claim_with_key(&mut db.0, it))).await,
        _ => bail!("unknown variant: {variant}"),
    }
}

async fn reserve(
    db: &mut Transaction<'_>,
    message: &Message<'_>,
    (): (),
) -> Result<(), HandlerError> {
    let Item { sku } = message.parse()?;
    let values = [
        (&sku as _, Type::INT4),
        (&message.id as _, Type::TEXT),
        (&message.context as _, Type::TEXT),
    ];
    db.execute_typed(UPDATE, &values[..1]).await?;
    db.execute_typed(INSERT, &values).await?;
    Ok(())
}

async fn claim_by_hand(
    (db, claim): &mut (Client, Statement),
    messages: Vec<Message<'_>>,
) -> anyhow::Result<()> {
    for message in &messages {
        let mut transaction = db.transaction().await?;
        if transaction.execute(claim, &[&message.id]).await? == 1 {
            reserve(&mut transaction, message, ())
                .await
                .map_err(anyhow::Error::from_boxed)?;
        }
        transaction.commit().await?;
    }
    Ok(())
}

async fn claim_with_key(db: &mut Client, messages: Vec<Message<'_>>) -> anyhow::Result<()> {
    for message in &messages {
        let work = async |db: &mut Transaction<'_>| reserve(db, message, ()).await;
        require_processed(
            key_of(message)
                .process(db.transaction().await?, message, work)
                .await?,
        )?;
    }
    Ok(())
}

#[tokio::main]
pub(crate) async fn run_blocking(variant: &str) -> anyhow::Result<()> {
    let connect = |_| {
        let mut client = postgres::Client::connect(&env::var("DATABASE_URL")?, NoTls)?;
        let claim = (variant == "by-hand").then(|| client.prepare(CLAIM));
        let claim = claim.transpose()?;
        anyhow::Ok((client, claim))
    };
    let lanes = block_in_place(|| (0..CONCURRENCY).map(connect).collect::<Result<_, _>>())?;
    by_hand::receive(lanes, 1, |(db, claim), messages| {
        let process = move || {
            messages
                .iter()
                .try_for_each(|it| claim_blocking(db, claim.as_ref(), it))
        };
        Box::pin(async { block_in_place(process) })
    })
    .await
}

fn reserve_blocking(
    db: &mut postgres::Transaction<'_>,
    message: &Message<'_>,
) -> Result<(), HandlerError> {
    let Item { sku } = message.parse()?;
    let values = [
        (&sku as _, Type::INT4),
        (&message.id as _, Type::TEXT),
        (&message.context as _, Type::TEXT),
    ];
    db.execute_typed(UPDATE, &values[..1])?;
    db.execute_typed(INSERT, &values)?;
    Ok(())
}

/// Uses `Key::process_sync` unless there is a hand-written `claim`.
fn claim_blocking(
    db: &mut postgres::Client,
    claim: Option<&Statement>,
    message: &Message<'_>,
) -> anyhow::Result<()> {
    let mut transaction = db.transaction()?;
    let Some(claim) = claim else {
        return require_processed(
            key_of(message)
                .process_sync(transaction, message, |db| reserve_blocking(db, message))?,
        );
    };
    if transaction.execute(claim, &[&message.id])? == 1 {
        reserve_blocking(&mut transaction, message).map_err(anyhow::Error::from_boxed)?;
    }
    Ok(transaction.commit()?)
}
