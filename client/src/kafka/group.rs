//! Tells [`Offsets`] of each rebalance and of each topic that is created again, and hands its offsets to librdkafka.
//!
//! A rebalance's callback runs inside the loop's poll. It can wait for a broker, but never for a handler.

use std::{
    collections::HashMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer, ConsumerContext, Rebalance},
};
use tracing::warn;

use super::{
    lookup::{Lookup, list_of},
    membership::Membership,
    offsets::{Offsets, Place},
};

pub(super) struct Group {
    pub(super) consumer: String,
    pub(super) offsets: Arc<Mutex<Offsets>>,
    /// Whether `auto.offset.reset` is `latest`.
    pub(super) starts_at_end: bool,
    /// How long a request can queue behind a fetch.
    pub(super) fetch_wait: Duration,
    /// A client that closes can still serve an assignment, but its lookups would get no answer.
    pub(super) is_closing: AtomicBool,
    /// The topics that were created again, each with whether its assigned partitions must still be rewound.
    pub(super) new_topics: Mutex<HashMap<String, bool>>,
    /// Whether librdkafka has logged the id of a topic, or the loop has warned that it has not.
    pub(super) has_topic_id: AtomicBool,
    pub(super) membership: Membership,
}

impl Group {
    pub(super) fn before_rebalance<C: ConsumerContext>(
        &self,
        kafka: &(impl Consumer<C> + Sync),
        rebalance: &Rebalance<'_>,
    ) {
        self.membership.note(rebalance, kafka.assignment_lost());
        match rebalance {
            Rebalance::Assign(_) if self.is_closing.load(Relaxed) => {}
            Rebalance::Assign(partitions) => self.assign(kafka, partitions),
            Rebalance::Revoke(partitions) if kafka.assignment_lost() => {
                let elements = partitions.elements();
                let places = elements.iter().map(|it| (it.topic(), it.partition()));
                self.offsets.lock().lose(places);
            }
            Rebalance::Revoke(partitions) => {
                self.store(kafka); // librdkafka commits before it gives the partitions up
                for it in partitions.elements() {
                    self.offsets.lock().revoke((it.topic(), it.partition()));
                }
            }
            Rebalance::Error(_) => {} // librdkafka only assigns and revokes
        }
    }

    /// Auto-commit, a rebalance or the end of the client then commits the offsets. A partition refuses its offset if it
    /// is about to be revoked, or is not yet fully assigned.
    pub(super) fn store<C: ConsumerContext>(&self, kafka: &impl Consumer<C>) {
        self.rewind_new_topics(kafka);
        self.offsets.lock().store_due(|place, offset| {
            let list = list_of([(place, Offset::Offset(offset))]);
            list.and_then(|it| kafka.store_offsets(&it)).is_ok()
        });
    }

    /// Lets the offsets pass the markers of transactions. Never call it while the client closes, because that drops
    /// records which have no ticket.
    pub(super) fn pass_markers<C: ConsumerContext>(&self, kafka: &impl Consumer<C>) {
        for it in kafka.position().unwrap_or_default().elements() {
            if let Offset::Offset(position) = it.offset() {
                let place = (it.topic(), it.partition());
                self.offsets.lock().note_position(place, position);
            }
        }
    }

    /// librdkafka logs a topic's id before it fetches from that topic, so call this when a record has come.
    pub(super) fn check_topic_ids(&self) {
        if !self.has_topic_id.swap(true, Relaxed) {
            warn!(
                consumer = self.consumer,
                "librdkafka has not logged the id of a topic, so the loop may not notice if a topic is created again"
            );
        }
    }

    pub(super) fn note_new_topic(&self, topic: &str) {
        warn!(
            consumer = self.consumer,
            "the topic {topic} was created again: the loop reads it from its start"
        );
        self.offsets.lock().begin_topic(topic);
        self.new_topics.lock().insert(topic.to_owned(), true);
    }

    /// librdkafka would go on at the old topic's offsets, and commit them for the new one. Returns the topics that this
    /// call has rewound.
    pub(super) fn rewind_new_topics<C: ConsumerContext>(
        &self,
        kafka: &impl Consumer<C>,
    ) -> Vec<String> {
        let mut topics = Vec::new();
        for (topic, must_rewind) in &mut *self.new_topics.lock() {
            if mem::take(must_rewind) {
                topics.push(topic.clone());
            }
        }
        for topic in &topics {
            for it in kafka
                .assignment()
                .unwrap_or_default()
                .elements_for_topic(topic)
            {
                // These calls fail for a partition that the new topic lacks, or that is being revoked.
                _ = kafka.seek(topic, it.partition(), Offset::Beginning, Duration::ZERO);
                if let Ok(start) = list_of([((&**topic, it.partition()), Offset::Offset(0))]) {
                    _ = kafka.store_offsets(&start);
                    // Auto-commit skips an offset below the last one that it has committed.
                    _ = kafka.commit(&start, CommitMode::Async);
                }
            }
        }
        topics
    }

    /// Returns where these partitions, which have no offset, start with `latest`. All records of a topic that was created
    /// again are new.
    fn starts<'t, C: ConsumerContext>(
        &self,
        kafka: &(impl Consumer<C> + Sync),
        lookup: &mut Lookup,
        places: Vec<Place<'t>>,
    ) -> HashMap<Place<'t>, i64> {
        let is_new = |place: &Place<'_>| self.new_topics.lock().contains_key(place.0);
        let (new, old): (Vec<_>, _) = places.into_iter().partition(is_new);
        let mut starts = lookup.ends(kafka, old);
        starts.extend(new.into_iter().map(|it| (it, 0)));
        starts
    }

    fn assign<C: ConsumerContext>(
        &self,
        kafka: &(impl Consumer<C> + Sync),
        assigned: &TopicPartitionList,
    ) {
        let elements = assigned.elements();
        let places = Vec::from_iter(elements.iter().map(|it| (it.topic(), it.partition())));
        let needs_offset =
            |place: &Place<'_>| self.starts_at_end || self.offsets.lock().has_progress_in(*place);
        let wanted = Vec::from_iter(places.iter().copied().filter(needs_offset));
        let mut lookup = Lookup::new(self.fetch_wait);
        let mut committed = lookup.committed(kafka, &wanted);
        let missing = Vec::from_iter(committed.extract_if(|_, it| *it < 0).map(|it| it.0));
        let starts = match self.starts_at_end {
            true => self.starts(kafka, &mut lookup, missing),
            false => HashMap::new(),
        };
        if !starts.is_empty() {
            // librdkafka fetches only when this commit is answered. If it fails, `store` repeats it.
            let offsets = starts
                .iter()
                .map(|(&place, &it)| (place, Offset::Offset(it)));
            _ = list_of(offsets).and_then(|it| kafka.commit(&it, CommitMode::Async));
        }

        let mut unknown = Vec::new();
        for place in places {
            let [committed, start] = [&committed, &starts].map(|it| it.get(&place).copied());
            self.offsets.lock().assign(place, committed, start);
            if self.starts_at_end && committed.or(start).is_none() {
                unknown.push(place);
            }
        }
        if let Some((topic, partition)) = unknown.first() {
            let such_as = format!("{topic}-{partition}");
            let reason = lookup
                .last_error
                .map_or("no leader".into(), |it| it.to_string());
            warn!(
                consumer = self.consumer,
                count = unknown.len(),
                such_as,
                reason,
                "cannot look up where new partitions start, so a restart before their first record can skip records"
            );
        }
    }
}
