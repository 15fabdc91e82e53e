//! Knows whether the loop is in its consumer group, for `Consumer::is_ready` (K9).
//!
//! rdkafka has no call for that, so this combines the rebalances with two questions that need no request. Rebalances
//! alone would not do: librdkafka reports no loss to a cooperative member without partitions. With the protocol
//! `consumer`, it reports neither an empty assignment nor a broker that is gone.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::{
    TopicPartitionList,
    consumer::{Consumer, ConsumerContext, Rebalance},
};

/// A rebalance, or the search for the group's coordinator, may take this long before the member counts as lost.
const PATIENCE: Duration = Duration::from_secs(30);

/// The question for the coordinator blocks the loop's thread this long while there is none.
const ANSWER: Duration = Duration::from_millis(50);

pub(super) struct Membership {
    /// Whether each join ends with an assignment, even an empty one. That is so with the classic protocol.
    sees_joins: bool,
    state: Mutex<State>,
    coordinator_seen_at: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy)]
enum State {
    Outside,
    Joined,
    Rejoining { since: Instant },
}

impl Membership {
    pub(super) fn new(sees_joins: bool) -> Self {
        Self {
            sees_joins,
            state: State::Outside.into(),
            coordinator_seen_at: Mutex::default(),
        }
    }

    pub(super) fn note(&self, rebalance: &Rebalance<'_>, is_lost: bool) {
        *self.state.lock() = match rebalance {
            Rebalance::Assign(_) => State::Joined,
            Rebalance::Revoke(_) if !is_lost => State::Rejoining {
                since: Instant::now(),
            },
            _ => State::Outside,
        };
    }

    /// Call it regularly. It also notices a loss while the loop does not poll.
    pub(super) fn is_member<C: ConsumerContext>(&self, kafka: &impl Consumer<C>) -> bool {
        // librdkafka answers for no partitions by itself, but only while it is connected to the coordinator.
        let has_coordinator = kafka.committed_offsets(TopicPartitionList::new(), ANSWER);
        let mut seen_at = self.coordinator_seen_at.lock();
        *seen_at = has_coordinator.ok().map(|_| Instant::now()).or(*seen_at);
        let has_joined = match *self.state.lock() {
            State::Outside => false,
            State::Joined => true,
            State::Rejoining { since } => since.elapsed() < PATIENCE,
        };
        (has_joined || !self.sees_joins)
            && seen_at.is_some_and(|it| it.elapsed() < PATIENCE)
            && !kafka.assignment_lost()
    }
}
