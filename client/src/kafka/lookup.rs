//! Asks Kafka for the offsets of the partitions of an assignment. That holds up the rebalance, and blocks the thread
//! that polls the loop.

use std::{
    collections::{HashMap, HashSet},
    panic::resume_unwind,
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{Consumer, ConsumerContext},
    error::{KafkaError, KafkaResult},
};

use super::offsets::Place;

const LIMIT: Duration = Duration::from_secs(5);

/// A new partition's leader needs a moment before it answers.
const RETRY: Duration = Duration::from_millis(250);

/// Its methods leave out each partition for which they get no answer.
pub(super) struct Lookup {
    limit: Duration,
    pub(super) last_error: Option<KafkaError>,
}

impl Lookup {
    /// A request can queue behind a fetch, for `fetch_wait`.
    pub(super) fn new(fetch_wait: Duration) -> Self {
        Self {
            limit: LIMIT + fetch_wait,
            last_error: None,
        }
    }

    /// A negative offset means that the group has none.
    pub(super) fn committed<'t, C: ConsumerContext>(
        &mut self,
        kafka: &impl Consumer<C>,
        places: &[Place<'t>],
    ) -> HashMap<Place<'t>, i64> {
        self.ask(places, |list, limit| kafka.committed_offsets(list, limit))
    }

    pub(super) fn ends<'t, C: ConsumerContext>(
        &mut self,
        kafka: &(impl Consumer<C> + Sync),
        mut places: Vec<Place<'t>>,
    ) -> HashMap<Place<'t>, i64> {
        let (mut ends, start) = (HashMap::new(), Instant::now());
        loop {
            let by_leader = self.by_leader(kafka, &places);
            ends.extend(self.ask_leaders(kafka, &by_leader));
            places.retain(|it| !ends.contains_key(it));
            if places.is_empty() || start.elapsed() >= LIMIT {
                return ends;
            }
            thread::sleep(RETRY);
        }
    }

    /// Asks for fresh metadata. A lookup fails as a whole if one partition is new to the client, or has no leader.
    fn by_leader<'t, C: ConsumerContext>(
        &mut self,
        kafka: &impl Consumer<C>,
        places: &[Place<'t>],
    ) -> Vec<Vec<Place<'t>>> {
        let wanted = HashSet::<_>::from_iter(places.iter().copied());
        let mut found = HashMap::<i32, Vec<_>>::new();
        for topic in HashSet::<_>::from_iter(places.iter().map(|it| it.0)) {
            let Some(metadata) = self.noted(kafka.fetch_metadata(Some(topic), self.limit)) else {
                break;
            };
            for it in metadata.topics().iter().flat_map(|it| it.partitions()) {
                if wanted.contains(&(topic, it.id())) && it.leader() >= 0 {
                    found.entry(it.leader()).or_default().push((topic, it.id()));
                }
            }
        }
        found.into_values().collect()
    }

    /// Each leader gets its own lookup, because a shared one would fail as a whole if one leader is down. The lookups
    /// run in parallel, because a partition skips all records that arrive before its end is looked up.
    fn ask_leaders<'t, C: ConsumerContext>(
        &mut self,
        kafka: &(impl Consumer<C> + Sync),
        by_leader: &[Vec<Place<'t>>],
    ) -> HashMap<Place<'t>, i64> {
        let limit = self.limit;
        let ask_one = |places| {
            let mut own = Self {
                limit,
                last_error: None,
            };
            let ends = own.ask(places, |list, limit| kafka.offsets_for_times(list, limit));
            (ends, own.last_error)
        };
        let mut all_ends = HashMap::new();
        thread::scope(|scope| {
            let threads = Vec::from_iter(by_leader.iter().map(|it| scope.spawn(|| ask_one(it))));
            for it in threads {
                let (ends, error) = it.join().unwrap_or_else(|panic| resume_unwind(panic));
                all_ends.extend(ends);
                self.last_error = error.or(self.last_error.take());
            }
        });
        all_ends
    }

    /// `offsets_for_times` takes `Offset::End` as the time, and `committed_offsets` ignores it.
    fn ask<'t>(
        &mut self,
        places: &[Place<'t>],
        call: impl FnOnce(TopicPartitionList, Duration) -> KafkaResult<TopicPartitionList>,
    ) -> HashMap<Place<'t>, i64> {
        if places.is_empty() {
            return HashMap::new();
        }
        let list = list_of(places.iter().map(|&it| (it, Offset::End)));
        let found = self.noted(list.and_then(|it| call(it, self.limit)));
        let with_offset = |&place: &Place<'t>| {
            let element = found.as_ref()?.find_partition(place.0, place.1)?;
            self.noted(element.error())?;
            Some((place, element.offset().to_raw()?))
        };
        places.iter().filter_map(with_offset).collect()
    }

    fn noted<T>(&mut self, result: KafkaResult<T>) -> Option<T> {
        result.map_err(|it| self.last_error = Some(it)).ok()
    }
}

pub(super) fn list_of<'t>(
    offsets: impl IntoIterator<Item = (Place<'t>, Offset)>,
) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for ((topic, partition), offset) in offsets {
        list.add_partition_offset(topic, partition, offset)?;
    }
    Ok(list)
}
