//! Tells [`Offsets`] of each rebalance, and hands its offsets to librdkafka.
//!
//! A rebalance's callback runs inside the loop's poll. It can wait for a broker, but never for a handler.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer, ConsumerContext, Rebalance},
    error::KafkaResult,
};
use tracing::warn;

use crate::{
    consumer::offsets::{Offsets, Place},
    lock::lock,
};

/// A lookup holds up the rebalance, and the thread that polls the loop.
const LOOKUP: Duration = Duration::from_secs(5);

pub(super) struct Group {
    pub(super) consumer: String,
    pub(super) offsets: Arc<Mutex<Offsets>>,
    /// Whether `auto.offset.reset` is `latest`.
    pub(super) starts_at_end: bool,
}

impl Group {
    pub(super) fn before_rebalance<C: ConsumerContext>(
        &self,
        kafka: &impl Consumer<C>,
        rebalance: &Rebalance<'_>,
    ) {
        match rebalance {
            Rebalance::Assign(partitions) => self.assign(kafka, partitions),
            Rebalance::Revoke(partitions) if !kafka.assignment_lost() => {
                self.store(kafka); // librdkafka commits before it gives the partitions up
                for it in partitions.elements() {
                    lock(&self.offsets).revoke((it.topic(), it.partition()));
                }
            }
            _ => lock(&self.offsets).lose_all(),
        }
    }

    /// Auto-commit, a rebalance or the end of the client then commits the offsets. A partition refuses its offset if it
    /// is about to be revoked, or is not yet fully assigned.
    pub(super) fn store<C: ConsumerContext>(&self, kafka: &impl Consumer<C>) {
        lock(&self.offsets).store_due(|(topic, partition), offset| {
            let mut list = TopicPartitionList::new();
            list.add_partition_offset(topic, partition, Offset::Offset(offset))
                .and_then(|()| kafka.store_offsets(&list))
                .is_ok()
        });
    }

    fn assign<C: ConsumerContext>(&self, kafka: &impl Consumer<C>, assigned: &TopicPartitionList) {
        let elements = assigned.elements();
        let places = Vec::from_iter(elements.iter().map(|it| (it.topic(), it.partition())));
        let needs_offset =
            |place: &Place<'_>| self.starts_at_end || lock(&self.offsets).has_progress_in(*place);
        let committed = look_up(places.iter().copied().filter(needs_offset), |list| {
            kafka.committed_offsets(list, LOOKUP)
        });
        let starts = match &committed {
            Ok(committed) if self.starts_at_end => commit_starts(kafka, committed),
            Err(error) if self.starts_at_end => Err(error.clone()),
            _ => Ok(TopicPartitionList::new()),
        };
        if let Err(error) = &starts {
            warn!(
                consumer = self.consumer,
                %error,
                "cannot look up where new partitions start, so a restart before their first record can skip records"
            );
        }
        let mut offsets = lock(&self.offsets);
        for place in places {
            let [committed, start] = [&committed, &starts].map(|it| offset_in(it, place));
            offsets.assign(place, committed, start);
        }
    }
}

/// Commits the end of each partition that has no offset, and returns those ends. librdkafka fetches only when that
/// commit is answered. If it fails, [`Group::store`] repeats it.
fn commit_starts<C: ConsumerContext>(
    kafka: &impl Consumer<C>,
    committed: &TopicPartitionList,
) -> KafkaResult<TopicPartitionList> {
    let elements = committed.elements();
    let missing = elements.iter().filter(|it| it.offset() == Offset::Invalid);
    let starts = look_up(missing.map(|it| (it.topic(), it.partition())), |list| {
        kafka.offsets_for_times(list, LOOKUP)
    })?;
    if starts.count() > 0 {
        kafka.commit(&starts, CommitMode::Async)?;
    }
    Ok(starts)
}

/// Asks for all partitions at once. `offsets_for_times` takes `Offset::End` as the time, and `committed_offsets`
/// ignores it.
fn look_up<'t>(
    places: impl Iterator<Item = Place<'t>>,
    call: impl FnOnce(TopicPartitionList) -> KafkaResult<TopicPartitionList>,
) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (topic, partition) in places {
        list.add_partition_offset(topic, partition, Offset::End)?;
    }
    let found = if list.count() > 0 { call(list)? } else { list };
    found.elements().iter().try_for_each(|it| it.error())?;
    Ok(found)
}

fn offset_in(list: &KafkaResult<TopicPartitionList>, (topic, partition): Place<'_>) -> Option<i64> {
    let offset = list
        .as_ref()
        .ok()?
        .find_partition(topic, partition)?
        .offset();
    offset.to_raw().filter(|&it| it >= 0)
}
