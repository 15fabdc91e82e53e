//! The handler of ../../README.md, for both drivers.

use std::{process, sync::OnceLock, time::Duration};

use sequential_inbox_client::{HandlerError, Message, Permanent, Postpone, inbox};
use sqlx::PgConnection;
use tokio::sync::Notify;
use tokio_postgres::{Transaction, types::Type};

use crate::{Result, SCHEMA};

pub const HOUR: Duration = Duration::from_secs(3600);
pub const EFFECT: &str = "SELECT effect($1, $2, $3, $4, $5, $6, $7, $8, $9)";

pub static RELEASE: Notify = Notify::const_new();

// The consumers' pool, for the fault `borrow`.
pub static SQLX_POOL: OnceLock<sqlx::PgPool> = OnceLock::new();
pub static DEADPOOL: OnceLock<deadpool_postgres::Pool> = OnceLock::new();

pub enum Db<'t, 'c> {
    TokioPostgres(&'t Transaction<'c>),
    Sqlx(&'t mut PgConnection),
}

impl Db<'_, '_> {
    /// Returns the name of the fault.
    async fn effect(&mut self, message: &Message<'_>, name: &str) -> Result<String> {
        let payload = (!message.is_tombstone).then_some(&*message.payload);
        let headers = (!message.headers.is_null()).then(|| message.headers.to_string());
        let attempts = i32::try_from(message.attempts)?;
        Ok(match self {
            // After a separate prepare, the session would already look like that of a stalled handler.
            Self::TokioPostgres(db) => db
                .query_typed_one(
                    EFFECT,
                    &[
                        (&name, Type::TEXT),
                        (&message.id, Type::TEXT),
                        (&message.context, Type::TEXT),
                        (&payload, Type::BYTEA),
                        (&message.message_type, Type::TEXT),
                        (&message.position, Type::INT8),
                        (&headers, Type::TEXT),
                        (&message.key, Type::BYTEA),
                        (&attempts, Type::INT4),
                    ],
                )
                .await?
                .get(0),
            Self::Sqlx(db) => {
                let query = sqlx::query_scalar(EFFECT).bind(name).bind(&*message.id);
                let query = query.bind(message.context.as_deref()).bind(payload);
                let query = query.bind(&*message.message_type).bind(message.position);
                let query = query.bind(headers).bind(message.key.as_deref());
                query.bind(attempts).fetch_one(&mut **db).await?
            }
        })
    }

    pub async fn execute(&mut self, sql: &'static str) -> Result<()> {
        match self {
            Self::TokioPostgres(db) => db.batch_execute(sql).await?,
            Self::Sqlx(db) => _ = sqlx::raw_sql(sql).execute(&mut **db).await?,
        }
        Ok(())
    }

    async fn put(&mut self, name: &str, message: &Message<'_>) -> Result<bool> {
        let call = inbox::put(name, message).in_schema(&**SCHEMA);
        Ok(match self {
            Self::TokioPostgres(db) => call.run(*db).await?,
            Self::Sqlx(db) => call.run(&mut **db).await?,
        })
    }
}

async fn use_a_second_connection() -> Result<()> {
    match (SQLX_POOL.get(), DEADPOOL.get()) {
        (Some(pool), _) => _ = sqlx::raw_sql("SELECT 1").execute(pool).await?,
        (_, Some(pool)) => pool.get().await?.batch_execute("SELECT 1").await?,
        _ => return Err("the driver has no pool".into()),
    }
    Ok(())
}

#[derive(Debug, thiserror::Error)]
#[error("charging the card failed")]
struct Wrapped(#[source] HandlerError);

fn refusal_about(message: &Message<'_>) -> HandlerError {
    Permanent::new("the handler refused").about(message).into()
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

pub async fn handle(mut db: Db<'_, '_>, message: &Message<'_>, name: &str) -> Result<()> {
    let wrap = |error| HandlerError::from(Wrapped(error));
    let permanent = |text| HandlerError::from(Permanent::new(text));
    let postpone = |delay| HandlerError::from(Postpone::new(delay));
    match &*db.effect(message, name).await? {
        "raise" | "idle" => {
            let payload = String::from_utf8_lossy(&message.payload);
            return Err(format!("the handler failed € {payload} \0").into());
        }
        "caused" => return Err(wrap("the root cause".into())),
        "panic" => panic!("the handler panicked"),
        "swallow" => drop(db.execute("SELECT 1 / 0").await),
        "commit" => db.execute("COMMIT").await?,
        "rollback" => db.execute("ROLLBACK").await?,
        "crash" => process::exit(1),
        "permanent" => return Err(permanent("the handler refused")),
        "postpone" => return Err(postpone(HOUR)),
        "postpone_forever" => return Err(postpone(Duration::MAX)),
        "postpone_negative" => return Err(postpone(Duration::ZERO)),
        "wrapped_permanent" => return Err(wrap(permanent("the handler refused"))),
        "wrapped_postpone" => return Err(wrap(postpone(HOUR))),
        "permanent_about" => return Err(refusal_about(message)),
        "permanent_about_stranger" => {
            return Err(refusal_about(&Message::new("", "stranger", b"")));
        }
        "postpone_about" => return Err(wrap(Postpone::new(HOUR).about(message).into())),
        "wrapped_deadlock" => db.execute("SELECT deadlock()").await.map_err(wrap)?,
        "pass_on" => _ = db.put(&format!("other.{name}"), message).await?,
        "borrow" => use_a_second_connection().await?,
        "stall" => {
            let mut stall = Stall { is_released: false };
            RELEASE.notified().await;
            stall.is_released = true;
            db.effect(message, name).await?;
        }
        _ => {}
    }
    Ok(())
}
