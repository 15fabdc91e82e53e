//! Tells [`Offsets`] of each rebalance, and hands its offsets to librdkafka.
//!
//! A rebalance's callback runs inside the loop's poll. It can wait for a broker, but never for a handler.

use std::{
    collections::{HashMap, HashSet},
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
    /// How long a request can queue behind a fetch.
    pub(super) fetch_wait: Duration,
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
        lock(&self.offsets).store_due(|place, offset| {
            let list = list_of([(place, Offset::Offset(offset))]);
            list.and_then(|it| kafka.store_offsets(&it)).is_ok()
        });
    }

    fn assign<C: ConsumerContext>(&self, kafka: &impl Consumer<C>, assigned: &TopicPartitionList) {
        let elements = assigned.elements();
        let places = Vec::from_iter(elements.iter().map(|it| (it.topic(), it.partition())));
        let needs_offset =
            |place: &Place<'_>| self.starts_at_end || lock(&self.offsets).has_progress_in(*place);
        let wanted = Vec::from_iter(places.iter().copied().filter(needs_offset));
        let mut committed = look_up(&wanted, |list| kafka.committed_offsets(list, LOOKUP));
        let missing = Vec::from_iter(committed.extract_if(|_, offset| *offset < 0).map(|it| it.0));
        let starts = match self.starts_at_end {
            true => self.commit_starts(kafka, missing),
            false => HashMap::new(),
        };

        let mut unknown = Vec::new();
        for place in places {
            let [committed, start] = [&committed, &starts].map(|it| it.get(&place).copied());
            lock(&self.offsets).assign(place, committed, start);
            if self.starts_at_end && committed.or(start).is_none() {
                unknown.push(format!("{}-{}", place.0, place.1));
            }
        }
        if !unknown.is_empty() {
            let partitions = unknown.join(", ");
            warn!(
                consumer = self.consumer,
                partitions,
                "cannot look up where new partitions start, so a restart before their first record can skip records"
            );
        }
    }

    /// Commits the end of each partition that it can look up, and returns those ends. It asks for fresh metadata first,
    /// because a lookup fails as a whole if one partition is new to the client, or has no leader.
    fn commit_starts<'t, C: ConsumerContext>(
        &self,
        kafka: &impl Consumer<C>,
        mut places: Vec<Place<'t>>,
    ) -> HashMap<Place<'t>, i64> {
        let (limit, mut with_leader) = (LOOKUP + self.fetch_wait, HashSet::new());
        for topic in HashSet::<_>::from_iter(places.iter().map(|it| it.0)) {
            let Ok(metadata) = kafka.fetch_metadata(Some(topic), limit) else {
                break;
            };
            let partitions = metadata.topics().iter().flat_map(|it| it.partitions());
            with_leader.extend(
                partitions
                    .filter(|it| it.leader() >= 0)
                    .map(|it| (topic, it.id())),
            );
        }
        places.retain(|it| with_leader.contains(it));
        let starts = look_up(&places, |list| kafka.offsets_for_times(list, limit));
        if !starts.is_empty() {
            // librdkafka fetches only when this commit is answered. If it fails, `store` repeats it.
            let offsets = starts
                .iter()
                .map(|(&place, &it)| (place, Offset::Offset(it)));
            _ = list_of(offsets).and_then(|it| kafka.commit(&it, CommitMode::Async));
        }
        starts
    }
}

/// Returns the offsets that it gets. `offsets_for_times` takes `Offset::End` as the time, and `committed_offsets` ignores
/// it.
fn look_up<'t>(
    places: &[Place<'t>],
    call: impl FnOnce(TopicPartitionList) -> KafkaResult<TopicPartitionList>,
) -> HashMap<Place<'t>, i64> {
    if places.is_empty() {
        return HashMap::new();
    }
    let found = list_of(places.iter().map(|&it| (it, Offset::End))).and_then(call);
    let with_offset = |&place: &Place<'t>| {
        let element = found.as_ref().ok()?.find_partition(place.0, place.1)?;
        element.error().ok()?;
        Some((place, element.offset().to_raw()?))
    };
    places.iter().filter_map(with_offset).collect()
}

fn list_of<'t>(
    offsets: impl IntoIterator<Item = (Place<'t>, Offset)>,
) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for ((topic, partition), offset) in offsets {
        list.add_partition_offset(topic, partition, offset)?;
    }
    Ok(list)
}
