//! One connection of the Rust client to a server that is a millisecond away.

use std::{
    fmt::Write,
    time::{Duration, Instant},
};

use anyhow::{anyhow, ensure};
use sequential_inbox_client::{Consumer, Message};
use tokio_postgres::{Client, Statement};

use crate::{
    compare::{median_ratio, quantile, turns},
    link::Link,
    server::{Server, Session},
    workload::{self, BATCH, CONTEXTS, EXTENSION, INBOX_SQL, Producer, handle, handle_or_fail},
};

/// How long one row runs in one round.
const TURN: Duration = Duration::from_millis(400);

/// The messages that wait behind a failure.
const BACKLOG: usize = 1000;

#[derive(Clone, Copy, PartialEq)]
enum Way {
    ByHand,
    Single,
    Batch,
    /// The same in an inbox with packed claims.
    Packed,
    /// With `Consumer::plain`, which calls `inbox_claim_batch`.
    ClaimBatch,
    /// With `Consumer::sequence`, which calls `inbox_receive_batch`.
    ReceiveBatch,
    NamedFailure,
    UnnamedFailure,
    Drain,
}

/// Label, edition, consumer and way.
type Case = (&'static str, &'static str, &'static str, Way);

#[rustfmt::skip]
const CASES: [Case; 16] = [
    ("hand-written batch, unordered",  EXTENSION, "plain",      Way::ByHand),
    ("`process`, arrival",             EXTENSION, "arrival",    Way::Single),
    ("`process_batch`, `Consumer::plain`", EXTENSION, "plain",  Way::ClaimBatch),
    ("plain, `Consumer::new`",         EXTENSION, "plain",      Way::Batch),
    ("arrival",                        EXTENSION, "arrival",    Way::Batch),
    ("arrival, `Consumer::sequence`",  EXTENSION, "arrival",    Way::ReceiveBatch),
    ("arrival, `inbox.sql`",           INBOX_SQL, "arrival",    Way::Batch),
    ("position",                       EXTENSION, "position",   Way::Batch),
    ("position, `inbox.sql`",          INBOX_SQL, "position",   Way::Batch),
    ("conditions",                     EXTENSION, "conditions", Way::Batch),
    ("conditions, `inbox.sql`",        INBOX_SQL, "conditions", Way::Batch),
    ("arrival; 1% fail, and the handler says which",        EXTENSION, "arrival",    Way::NamedFailure),
    ("arrival; 1% fail, and the handler does not say which",      EXTENSION, "arrival",    Way::UnnamedFailure),
    ("draining 1,000 behind a failure", EXTENSION, "arrival",   Way::Drain),
    ("arrival, packed claims",         EXTENSION, "arrival",    Way::Packed),
    ("arrival, packed, `inbox.sql`",   INBOX_SQL, "arrival",    Way::Packed),
];

/// A case with a database of its own, and what was measured so far.
struct Row {
    way: Way,
    session: Session,
    link: Link,
    consumer: Consumer,
    producer: Producer,
    claim_by_hand: Statement,
    processed: usize,
    messages: usize,
    round_trips: u64,
}

impl Row {
    fn new(server: &Server, number: usize) -> anyhow::Result<Self> {
        let (_, edition, name, way) = CASES[number];
        let database = format!("network_{number}");
        let mut owner = workload::create(server, &database, edition)?;
        owner.execute("CREATE TABLE one_table (LIKE inbox_claim_0 INCLUDING ALL)")?;
        if way == Way::Packed {
            workload::pack(&mut owner)?;
        }
        let (session, link) = server.connect_from_afar(&database)?;
        let claim_by_hand = session.prepare(
            "INSERT INTO one_table (consumer, message_id) SELECT 'plain', unnest($1::text[])
             ON CONFLICT DO NOTHING RETURNING message_id",
        )?;
        let consumer = match way {
            Way::ClaimBatch => Consumer::plain(name),
            Way::ReceiveBatch => Consumer::sequence(name),
            _ => Consumer::new(name),
        };
        Ok(Self {
            way,
            session,
            link,
            consumer: consumer.retry_after(Duration::ZERO),
            producer: Producer::new(name, CONTEXTS),
            claim_by_hand,
            processed: 0,
            messages: 0,
            round_trips: 0,
        })
    }

    /// Returns the messages a second.
    fn measure(&mut self) -> anyhow::Result<f64> {
        let (mut time, mut count) = (Duration::ZERO, 0);
        while time < TURN {
            let messages = self.produce()?;
            let (begin, round_trips) = (Instant::now(), self.link.round_trips());
            self.processed += self.consume(self.way, &messages)?;
            time += begin.elapsed();
            self.round_trips += self.link.round_trips() - round_trips;
            count += messages.len();
        }
        self.messages += count;
        Ok(count as f64 / time.as_secs_f64())
    }

    fn produce(&mut self) -> anyhow::Result<Vec<Message<'static>>> {
        // A failure has its own context. Otherwise, all contexts would soon be blocked.
        let mut blocked = Producer::new("arrival", 1);
        Ok(match self.way {
            Way::Single => self.producer.healthy(1),
            Way::ByHand | Way::Batch | Way::Packed | Way::ClaimBatch | Way::ReceiveBatch => {
                self.producer.healthy(BATCH)
            }
            Way::NamedFailure | Way::UnnamedFailure => {
                let mut messages = self.producer.healthy(BATCH - 1);
                messages.insert(fastrand::usize(..BATCH), blocked.message(true, 0));
                messages
            }
            Way::Drain => {
                let parts = [vec![blocked.message(true, 0)], blocked.healthy(BACKLOG)];
                for messages in &parts {
                    self.consume(Way::Batch, messages)?;
                }
                parts.concat()
            }
        })
    }

    /// Returns how many of the messages did not fail.
    fn consume(&mut self, way: Way, messages: &[Message<'static>]) -> anyhow::Result<usize> {
        let Session { runtime, client } = &mut self.session;
        let consumer = &self.consumer;
        let mut failed = 0;
        match way {
            Way::ByHand => runtime.block_on(by_hand(client, &self.claim_by_hand, messages))?,
            Way::Single => {
                runtime.block_on(consumer.process(client, &messages[0], |tx, message| {
                    Box::pin(async move { handle(tx, &[message]).await })
                }))?;
            }
            Way::Drain => {
                let sweep = consumer.sweep_batch(client, |tx, batch| Box::pin(handle(tx, batch)));
                let swept = runtime.block_on(sweep)?;
                ensure!(swept.processed == messages.len(), "{swept:?}");
            }
            _ => {
                let process = consumer.process_batch(client, messages, |tx, batch| {
                    Box::pin(handle_or_fail(tx, batch, way == Way::NamedFailure))
                });
                for error in runtime
                    .block_on(process)
                    .into_iter()
                    .filter_map(Result::err)
                {
                    ensure!(error.is_stored(), error);
                    failed += 1;
                }
                ensure!(failed <= 1, "a healthy message failed");
            }
        }
        Ok(messages.len() - failed)
    }
}

async fn by_hand(
    client: &mut Client,
    claim: &Statement,
    messages: &[Message<'_>],
) -> anyhow::Result<()> {
    let transaction = client.transaction().await?;
    let ids: Vec<&str> = messages.iter().map(|message| &*message.id).collect();
    ensure!(transaction.query(claim, &[&ids]).await?.len() == ids.len());
    let messages: Vec<_> = messages.iter().collect();
    handle(&transaction, &messages)
        .await
        .map_err(|error| anyhow!(error))?;
    Ok(transaction.commit().await?)
}

pub(crate) fn table(server: &Server) -> anyhow::Result<String> {
    let rows = (0..CASES.len()).map(|number| Row::new(server, number));
    let mut rows = rows.collect::<anyhow::Result<Vec<_>>>()?;
    let rates = turns(server.rounds, rows.len(), |row| rows[row].measure())?;
    let mut table = "
| | messages/s | round trips/message | ratio |
|---|--:|--:|--:|
"
    .to_owned();
    for ((row, own), (label, ..)) in rows.iter_mut().zip(&rates).zip(CASES) {
        workload::verify(&mut row.session, row.processed)?;
        let rate = quantile(&mut own.clone(), 0.5);
        let round_trips = row.round_trips as f64 / row.messages as f64;
        let ratio = median_ratio(own, &rates[0]);
        writeln!(
            table,
            "| {label} | {rate:.0} | {round_trips:.2} | {ratio:.2} |"
        )?;
    }
    Ok(table)
}
