//! Put, poll and take against a hand-written queue, which neither deduplicates nor orders.

use std::{fmt::Write, time::Instant};

use anyhow::ensure;
use tokio_postgres::{Row, Statement, types::FromSql};

use crate::{
    compare::{median_ratio, quantile, turns},
    server::{Server, Session},
    workload::{
        self, BATCH, CONTEXTS, EXTENSION, FROM_EXTENSION, INBOX_SQL, PAYLOAD_BYTES, new_id,
    },
};

/// How many batches pass through a queue in one round.
const BATCHES: usize = 10;

const TABLE: &str = "
CREATE TABLE queue (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, message_id text, context text, payload bytea,
    due_at timestamptz NOT NULL DEFAULT now());
CREATE INDEX ON queue (due_at)";

const BY_HAND: [&str; 3] = [
    "INSERT INTO queue (message_id, context, payload) SELECT * FROM unnest($1::text[], $2::text[], $3::bytea[])",
    "UPDATE queue SET due_at = now() + interval '30 seconds'
     WHERE id = ANY (ARRAY(SELECT id FROM queue WHERE due_at <= now() ORDER BY due_at LIMIT 100 FOR UPDATE SKIP LOCKED))
     RETURNING id, context, payload",
    "DELETE FROM queue WHERE id = ANY ($1)",
];

const INBOX: [&str; 3] = [
    "SELECT inbox_put_batch('arrival', $1::text[], $2::text[], $3::bytea[])",
    "SELECT id, context, payload FROM inbox_poll('arrival', 100)",
    "SELECT inbox_take_batch('arrival', $1::text[], $2::text[], $3::bytea[])",
];

struct Queue {
    session: Session,
    is_inbox: bool,
    put: Statement,
    poll: Statement,
    take: Statement,
}

impl Queue {
    fn open(server: &Server, database: &str, statements: [&str; 3]) -> anyhow::Result<Self> {
        let session = server.connect_to(database)?;
        let [put, poll, take] = statements.map(|sql| session.prepare(sql));
        Ok(Self {
            session,
            is_inbox: statements == INBOX,
            put: put?,
            poll: poll?,
            take: take?,
        })
    }

    fn put(&self, count: usize) -> anyhow::Result<()> {
        let Session { runtime, client } = &self.session;
        let ids: Vec<_> = (0..count).map(|_| new_id()).collect();
        let contexts: Vec<_> = (0..count)
            .map(|_| fastrand::usize(..CONTEXTS).to_string())
            .collect();
        let payloads = vec![&[b' '; PAYLOAD_BYTES][..]; count];
        runtime.block_on(client.execute(&self.put, &[&ids, &contexts, &payloads]))?;
        Ok(())
    }

    fn poll(&self) -> anyhow::Result<Vec<Row>> {
        let Session { runtime, client } = &self.session;
        Ok(runtime.block_on(client.query(&self.poll, &[]))?)
    }

    /// Both kinds use an explicit transaction, because a handler would need one.
    fn take(&self, rows: &[Row]) -> anyhow::Result<()> {
        let Session { runtime, client } = &self.session;
        runtime.block_on(async {
            client.batch_execute("BEGIN").await?;
            let taken = if self.is_inbox {
                let [ids, contexts] = [0, 1].map(|place| column::<&str>(rows, place));
                let payloads = column::<&[u8]>(rows, 2);
                let taken = client
                    .query_one(&self.take, &[&ids, &contexts, &payloads])
                    .await?;
                client.batch_execute("SELECT inbox_done(); COMMIT").await?;
                taken
                    .get::<_, Vec<bool>>(0)
                    .into_iter()
                    .map(u64::from)
                    .sum()
            } else {
                let taken = client
                    .execute(&self.take, &[&column::<i64>(rows, 0)])
                    .await?;
                client.batch_execute("COMMIT").await?;
                taken
            };
            ensure!(
                taken == BATCH as u64,
                "{taken} of {BATCH} messages were taken"
            );
            Ok(())
        })
    }

    /// Returns the microseconds a message for put, poll, take, and all three.
    fn measure(&self) -> anyhow::Result<[f64; 4]> {
        let mut costs = [0.0; 4];
        for _ in 0..BATCHES {
            let begin = Instant::now();
            self.put(BATCH)?;
            let put = begin.elapsed();
            let rows = self.poll()?;
            let polled = begin.elapsed();
            self.take(&rows)?;
            let taken = begin.elapsed();
            for (cost, time) in costs
                .iter_mut()
                .zip([put, polled - put, taken - polled, taken])
            {
                *cost += time.as_secs_f64() * 1e6 / (BATCHES * BATCH) as f64;
            }
        }
        Ok(costs)
    }
}

fn column<'r, T: FromSql<'r>>(rows: &'r [Row], place: usize) -> Vec<T> {
    rows.iter().map(|row| row.get(place)).collect()
}

/// Adds messages to the database `queue`.
fn fill(server: &Server, added: usize) -> anyhow::Result<()> {
    for statements in [BY_HAND, INBOX] {
        let queue = Queue::open(server, "queue", statements)?;
        let batch = added.min(10_000);
        (0..added / batch).try_for_each(|_| queue.put(batch))?;
    }
    Ok(())
}

/// Returns the three kinds of queues in copies of that database. Copying is much faster than filling
/// each edition.
fn copy(server: &Server, name: &str) -> anyhow::Result<[Queue; 3]> {
    server.connect_to("queue")?.settle()?;
    let [extension, file] = ["extension", "file"].map(|edition| format!("queue_{edition}_{name}"));
    for copy in [&extension, &file] {
        let create = format!("CREATE DATABASE {copy} TEMPLATE queue STRATEGY file_copy");
        server.connect()?.execute(&create)?;
    }
    let mut session = server.connect_to(&file)?;
    session.execute(FROM_EXTENSION)?;
    session.execute(INBOX_SQL)?;
    Ok([
        Queue::open(server, &extension, BY_HAND)?,
        Queue::open(server, &extension, INBOX)?,
        Queue::open(server, &file, INBOX)?,
    ])
}

/// The costs of one queue in each round.
type Costs = Vec<[f64; 4]>;

/// Lets the queues of both copies take turns, and returns the costs in each copy.
fn compare(server: &Server, copies: [&[Queue; 3]; 2]) -> anyhow::Result<[Vec<Costs>; 2]> {
    let mut costs = turns(server.rounds, 6, |it| copies[it / 3][it % 3].measure())?;
    let second = costs.split_off(3);
    Ok([costs, second])
}

pub(crate) fn table(server: &Server) -> anyhow::Result<String> {
    let few = if server.is_quick { 1000 } else { 100_000 };
    let many = 10 * few;
    workload::create(server, "queue", EXTENSION)?.execute(TABLE)?;
    fill(server, few)?;
    let small = copy(server, "small")?;
    fill(server, many - few)?;
    let [costs, large] = compare(server, [&small, &copy(server, "large")?])?;
    workload::pack(&mut server.connect_to("queue")?)?;
    let [unpacked, packed] = compare(server, [&small, &copy(server, "packed")?])?;

    let cost = |costs: &Costs, step: usize| Vec::from_iter(costs.iter().map(|it| it[step]));
    let ratio = |own: &Costs, other: &Costs| median_ratio(&cost(own, 3), &cost(other, 3));
    let mut table = format!(
        "
| µs/message, {few} stored | put | poll | take | total | ratio | cost factor with 10 times as many | the same, with packed claims |
|---|--:|--:|--:|--:|--:|--:|--:|
"
    );
    let labels = ["hand-written queue", "extension", "`inbox.sql`"];
    for (queue, label) in labels.iter().enumerate() {
        let [put, poll, take, total] =
            [0, 1, 2, 3].map(|step| quantile(&mut cost(&costs[queue], step), 0.5));
        writeln!(
            table,
            "| {label} | {put:.0} | {poll:.0} | {take:.0} | {total:.0} | {:.1} | {:.2} | {:.2} |",
            ratio(&costs[queue], &costs[0]),
            ratio(&large[queue], &costs[queue]),
            ratio(&packed[queue], &unpacked[queue]),
        )?;
    }
    Ok(table)
}
