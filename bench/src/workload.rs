//! The service of the end-to-end benchmarks: its database, its messages and its handler.

use anyhow::ensure;
use sequential_inbox_client::{HandlerError, Message};
use tokio_postgres::{Transaction, types::Type};

use crate::server::{Server, Session};

pub(crate) const BATCH: usize = 100;
pub(crate) const CONTEXTS: usize = 1000;
pub(crate) const PAYLOAD_BYTES: usize = 200;

pub(crate) const EXTENSION: &str = "CREATE EXTENSION sequential_inbox";
pub(crate) const INBOX_SQL: &str = include_str!("../../client/inbox.sql");

/// Each sequence is named after its ordering.
const SET_UP: &str = r#"
CREATE TABLE effect (serial bigserial, context text, number bigint);
SELECT inbox_declare_sequence('arrival', ordering => 'arrival');
SELECT inbox_declare_sequence('position', ordering => 'position');
SELECT inbox_declare_sequence('conditions', messages => '[{"type": "created"},
    {"type": "updated", "releaseCondition": {"predecessor": "created"}},
    {"type": "deleted", "releaseCondition": {"predecessor": "created"}}]');
"#;

/// Creates a database with an edition of the inbox, and connects to it.
pub(crate) fn create(server: &Server, database: &str, edition: &str) -> anyhow::Result<Session> {
    server.cluster.createdb(database)?;
    let mut session = server.connect_to(database)?;
    session.execute(edition)?;
    session.execute(SET_UP)?;
    Ok(session)
}

/// Packs all claims, as a busy inbox does within minutes, and adds two more runs of packed claims.
pub(crate) fn pack(session: &mut Session) -> anyhow::Result<()> {
    session.execute("UPDATE inbox_setting SET value = '0' WHERE name = 'claim_table_size'")?;
    while session.number("SELECT max(generation) FROM inbox_claim_ring")? < 5 {
        session.execute(
            "SELECT inbox_claim_batch('other', array_agg(gen_random_uuid()::text))
             FROM generate_series(1, 10000)",
        )?;
        session.execute("CALL inbox_run_housekeeping()")?;
    }
    Ok(())
}

/// The content of a payload.
pub(crate) struct Event {
    /// The place in its context, from 1.
    number: i64,
    pub(crate) fails: bool,
    /// When it arrived, in microseconds from the start of the run.
    pub(crate) arrival: i64,
}

impl Event {
    pub(crate) fn of(message: &Message<'_>) -> Self {
        let field = |place: usize| i64::from_le_bytes(message.payload.as_chunks().0[place]);
        Self {
            number: field(0),
            fails: field(1) != 0,
            arrival: field(2),
        }
    }

    fn payload(&self) -> Vec<u8> {
        let fields = [self.number, self.fails.into(), self.arrival];
        let mut payload = fields.map(i64::to_le_bytes).concat();
        payload.resize(PAYLOAD_BYTES, b' ');
        payload
    }
}

pub(crate) fn new_id() -> String {
    format!("{:032x}", fastrand::u128(..))
}

/// Produces messages in order, each for a random one of its own contexts.
pub(crate) struct Producer {
    consumer: &'static str,
    prefix: u64,
    last_numbers: Vec<i64>,
}

impl Producer {
    pub(crate) fn new(consumer: &'static str, contexts: usize) -> Self {
        Self {
            consumer,
            prefix: fastrand::u64(..),
            last_numbers: vec![0; contexts],
        }
    }

    pub(crate) fn message(&mut self, fails: bool, arrival: i64) -> Message<'static> {
        let context = fastrand::usize(..self.last_numbers.len());
        self.last_numbers[context] += 1;
        let number = self.last_numbers[context];
        let message_type = match (self.consumer, number) {
            ("conditions", 1) => "created",
            ("conditions", _) => "updated",
            (consumer, _) => consumer,
        };
        let event = Event {
            number,
            fails,
            arrival,
        };
        let message = Message::new(message_type, new_id(), event.payload());
        let context = format!("{:x}/{context}", self.prefix);
        match self.consumer {
            "plain" => message,
            "position" => message.context(context).position(number),
            _ => message.context(context),
        }
    }

    pub(crate) fn healthy(&mut self, count: usize) -> Vec<Message<'static>> {
        (0..count).map(|_| self.message(false, 0)).collect()
    }
}

/// The handler: one INSERT, in one round trip.
pub(crate) async fn handle(
    transaction: &Transaction<'_>,
    messages: &[&Message<'_>],
) -> Result<(), HandlerError> {
    let contexts: Vec<_> = messages.iter().map(|it| it.context.as_deref()).collect();
    let numbers: Vec<_> = messages.iter().map(|it| Event::of(it).number).collect();
    let insert = "INSERT INTO effect (context, number) SELECT * FROM unnest($1, $2)";
    transaction
        .query_typed(
            insert,
            &[(&contexts, Type::TEXT_ARRAY), (&numbers, Type::INT8_ARRAY)],
        )
        .await?;
    Ok(())
}

/// The handler for the first attempt. It refuses a batch with a message that fails, before it writes.
pub(crate) async fn handle_or_fail(
    transaction: &Transaction<'_>,
    messages: &[&Message<'_>],
    names_message: bool,
) -> Result<(), HandlerError> {
    match messages.iter().find(|it| Event::of(it).fails) {
        Some(message) if names_message => Err(message.failed("out of stock")),
        Some(_) => Err("out of stock".into()),
        None => handle(transaction, messages).await,
    }
}

/// A figure only counts if each message had one effect, in the order of its context.
pub(crate) fn verify(session: &mut Session, messages: usize) -> anyhow::Result<()> {
    let effects = session.number("SELECT count(*) FROM effect")?;
    ensure!(
        effects == messages as i64,
        "{messages} messages had {effects} effects"
    );
    let misplaced = session.number(
        "SELECT count(*) FROM (
             SELECT number, row_number() OVER (PARTITION BY context ORDER BY serial) AS place
             FROM effect WHERE context IS NOT NULL) AS e
         WHERE number <> place",
    )?;
    ensure!(misplaced == 0, "{misplaced} effects are out of order");
    Ok(())
}
