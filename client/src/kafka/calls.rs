//! The loop's own calls of the inbox (K3, K8). A record is named as `topic-partition@offset`.

use std::borrow::Cow;

use serde::Deserialize;
use tokio::time;

use crate::{
    inbox::{
        call::{Call, read_json, text},
        deadline::DEADLINE,
        driver::Value,
        error::Error,
    },
    processing::{connection::Slot, job::Job, pool::Pool, transaction::store},
    scheduler::runner::Runner,
};

/// A record, and its timestamp in milliseconds.
pub(super) type Stamped = (String, i64);

/// What the inbox knows about the record at which the loop begins to read a partition.
#[derive(Default, Deserialize)]
pub(super) struct Start {
    /// How many loops have begun at this record.
    pub(super) starts: u32,
    /// A record may be forgotten if its offset is below this, and its timestamp is below `check_before`.
    pub(super) check_below: i64,
    pub(super) check_before: i64,
}

/// Returns a start for each record.
pub(super) async fn start_reading<P: Pool>(
    runner: &Runner<P>,
    group: &str,
    reader: &str,
    records: &[Stamped],
) -> Result<Vec<Start>, Error> {
    let sql = "SELECT pg_catalog.json_agg(s ORDER BY s.ordinality)::text
        FROM @.inbox_start_reading($1, $2, $3, $4, $5::bigint[]) WITH ORDINALITY AS s";
    let mut values = vec![text(&runner.policy.name), text(group), text(reader)];
    values.extend(arrays_of(records));
    run(runner, Call::new(sql, values, read_json)).await
}

/// Returns the text of an error if one of these records was read before, and its id is forgotten.
pub(super) async fn check_replay<P: Pool>(
    runner: &Runner<P>,
    records: &[Stamped],
    jobs: &[Job<'_>],
) -> Result<Option<String>, Error> {
    let sql = "SELECT pg_catalog.json_build_array(@.inbox_check_replay($1, $2, $3::bigint[], $4, $5, $6))::text";
    let deliveries = Vec::from_iter(jobs.iter().map(Job::delivery));
    let mut values = vec![text(&runner.policy.name)];
    values.extend(arrays_of(records));
    values.extend([
        Value::TextArray(deliveries.iter().map(|it| Some(it.id.clone())).collect()),
        Value::TextArray(deliveries.iter().map(|it| it.context.clone()).collect()),
        Value::TextArray(Vec::from_iter(
            deliveries.iter().map(|it| it.message_type.clone()),
        )),
    ]);
    let (error,) = run(runner, Call::new(sql, values, read_json)).await?;
    Ok(error)
}

pub(super) async fn note_offsets<P: Pool>(
    runner: &Runner<P>,
    next_records: Vec<String>,
) -> Result<(), Error> {
    let sql = "SELECT @.inbox_note_offsets($1, $2)::text";
    let records = next_records.into_iter().map(|it| Some(it.into()));
    let values = [
        text(&runner.policy.name),
        Value::TextArray(records.collect()),
    ];
    run(runner, Call::new(sql, values, |_| Ok(()))).await
}

fn arrays_of(records: &[Stamped]) -> [Value<'_>; 2] {
    let names = records.iter().map(|it| Some(Cow::from(&it.0)));
    let timestamps = records.iter().map(|it| Some(it.1.to_string().into()));
    [
        Value::TextArray(names.collect()),
        Value::TextArray(timestamps.collect()),
    ]
}

async fn run<'a, P: Pool, T>(runner: &'a Runner<P>, call: Call<'a, T>) -> Result<T, Error> {
    let connect = || runner.connect();
    let mut slot = Slot::new(&connect);
    let connecting = time::timeout(DEADLINE, slot.get());
    let connection = connecting.await.map_err(|_| Error::silent())??;
    let result = store(&runner.policy, &runner.shared, connection, call).await;
    slot.checked(result).await
}
