//! Plays random histories of a Kafka group against `Offsets`, with rebalances, rewinds and a truncated log (K2).

use std::collections::HashSet;

use fastrand::Rng;

use super::*;

const TOPIC: &str = "orders";

/// After a truncation, another record has the same offset.
#[derive(Clone, Copy)]
struct Sent {
    id: usize,
    offset: i64,
}

/// One partition as the broker has it, and what our member does with it.
#[derive(Default)]
struct Modelled {
    log: Vec<Sent>,
    committed: Option<i64>,
    /// Of our member, while it owns the partition.
    position: Option<i64>,
    /// From the oldest unfinished record on. A finished one has no ticket.
    read: VecDeque<(Option<Ticket>, Sent)>,
    /// The offset that our member must commit, if the history is calm.
    owed: i64,
}

impl Modelled {
    fn end(&self) -> i64 {
        self.log.last().map_or(0, |it| it.offset + 1)
    }
}

struct World {
    random: Rng,
    /// In a calm history, the member only goes through rebalances in which it keeps its partitions.
    is_calm: bool,
    starts_at_end: bool,
    offsets: Offsets,
    partitions: [Modelled; 2],
    in_inbox: HashSet<usize>,
    sent: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            random: Rng::with_seed(seed),
            is_calm: seed.is_multiple_of(3),
            starts_at_end: seed.is_multiple_of(2),
            offsets: Offsets::default(),
            partitions: Default::default(),
            in_inbox: HashSet::new(),
            sent: 0,
        };
        (0..2).for_each(|index| world.assign(index));
        world
    }

    fn append(&mut self, index: usize, offset: i64) {
        self.sent += 1;
        let id = self.sent;
        self.partitions[index].log.push(Sent { id, offset });
    }

    /// Compaction and transactions leave gaps.
    fn produce(&mut self, index: usize) {
        let gap = [0, 0, 0, 2][self.random.usize(..4)];
        self.append(index, self.partitions[index].end() + gap);
    }

    fn read(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        if let Some(position) = partition.position
            && let Some(&sent) = partition.log.iter().find(|it| it.offset >= position)
        {
            let ticket = self.offsets.read((TOPIC, index as i32), sent.offset);
            let name = format!("{TOPIC}-{index}@{}", sent.offset);
            assert_eq!(self.offsets.name_of(&ticket), name);
            partition.read.push_back((Some(ticket), sent));
            partition.position = Some(sent.offset + 1);
        }
    }

    fn finish(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        let place = self.random.usize(..=partition.read.len()) * self.random.usize(..2);
        if let Some((ticket, sent)) = partition.read.get_mut(place).filter(|it| it.0.is_some()) {
            self.in_inbox.insert(sent.id);
            self.offsets.finish(ticket.take());
        }
        while let Some((_, sent)) = partition.read.pop_front_if(|it| it.0.is_none()) {
            partition.owed = partition.owed.max(sent.offset + 1);
        }
    }

    fn commit(&mut self, index: usize, succeeds: bool) {
        let partition = &mut self.partitions[index];
        self.offsets.store_due(|place, offset| {
            if place.1 != index as i32 {
                return false;
            }
            assert!(partition.position.is_some(), "another member's partition");
            assert!(Some(offset) >= partition.committed, "backwards");
            let mut passed = partition.log.iter().filter(|it| it.offset < offset);
            assert!(passed.all(|it| self.in_inbox.contains(&it.id)), "lost");
            if succeeds {
                partition.committed = Some(offset);
            }
            true
        });
        if self.is_calm && partition.position.is_some() {
            assert!(partition.committed.unwrap_or(0) >= partition.owed, "frozen");
        }
    }

    fn assign(&mut self, index: usize) {
        let (partition, place) = (&mut self.partitions[index], (TOPIC, index as i32));
        let start = (self.starts_at_end && partition.committed.is_none()).then(|| partition.end());
        let is_looked_up = self.starts_at_end || self.offsets.has_progress_in(place);
        let is_known = is_looked_up && (self.is_calm || self.random.usize(..10) > 0);
        self.offsets
            .assign(place, partition.committed.filter(|_| is_known), start);
        partition.position = partition.committed.or(Some(0));
        if start.is_some() {
            self.commit(index, true);
            assert_eq!(self.partitions[index].committed, start, "no offset");
        }
    }

    fn rebalance(&mut self, index: usize) {
        if self.partitions[index].position.is_none() {
            return self.assign(index);
        }
        let succeeds = self.is_calm || self.random.usize(..10) < 7;
        self.commit(index, succeeds);
        self.offsets.revoke((TOPIC, index as i32));
        self.partitions[index].position = None;
    }

    fn let_another_member_read(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        let (start, is_free) = (partition.committed, partition.position.is_none());
        let unread = partition
            .log
            .iter()
            .filter(|it| is_free && Some(it.offset) >= start);
        for sent in unread.take(self.random.usize(..20)) {
            self.in_inbox.insert(sent.id);
            partition.committed = Some(sent.offset + 1);
        }
    }

    /// Kafka has removed the member, and the database forgets even records beyond the group's offset.
    fn restore_and_rewind(&mut self) {
        let owned = (0..2).filter(|&it| self.partitions[it].position.is_some());
        self.offsets.lose(owned.map(|it| (TOPIC, it as i32)));
        for partition in &mut self.partitions {
            let distance = [0, 3, 20][self.random.usize(..3)];
            let target = (partition.committed.unwrap_or(0) - distance).max(0);
            (partition.position, partition.committed) = (None, Some(target));
            for sent in partition.log.iter().filter(|it| it.offset >= target) {
                self.in_inbox.remove(&sent.id);
            }
        }
    }

    /// As if its topic were refused for a while. The member keeps the other partition.
    fn lose_only(&mut self, index: usize) {
        self.offsets.lose([(TOPIC, index as i32)]);
        self.partitions[index].position = None;
    }

    /// After an unclean election, other records have the offsets of some that the member has read.
    fn truncate(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        if let Some(position @ 1..) = partition.position {
            let cut = (position - self.random.i64(1..=10)).max(0);
            partition.log.retain(|it| it.offset < cut);
            partition.position = Some(cut);
            partition.committed = Some(partition.committed.unwrap_or(0).min(cut));
            self.append(index, cut);
            self.read(index);
        }
    }

    fn step(&mut self) {
        let index = self.random.usize(..2);
        match self.random.usize(..if self.is_calm { 109 } else { 117 }) {
            0..20 => self.produce(index),
            20..55 => self.read(index),
            55..95 => self.finish(index),
            95..105 => self.commit(index, true),
            105..109 => self.rebalance(index),
            109..114 => self.let_another_member_read(index),
            114 => self.restore_and_rewind(),
            115 => self.lose_only(index),
            _ => self.truncate(index),
        }
        let read = self.partitions.iter().flat_map(|it| &it.read);
        let (unfinished, finished): (Vec<_>, Vec<_>) = read.partition(|it| it.0.is_some());
        assert_eq!(self.offsets.count_unfinished(), unfinished.len());
        assert_eq!(self.offsets.count_unacknowledged(), finished.len());
    }

    fn drain(&mut self, index: usize) {
        if self.partitions[index].position.is_none() {
            self.assign(index);
        }
        self.produce(index);
        let end = Some(self.partitions[index].end());
        while !self.partitions[index].read.is_empty() || self.partitions[index].position != end {
            self.read(index);
            self.finish(index);
        }
        self.commit(index, true);
        assert_eq!(self.partitions[index].committed, end, "a lag remains");
    }
}

#[test]
fn no_history_loses_a_record_or_sets_an_offset_back_or_freezes_it() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..1500).for_each(|_| world.step());
        (0..2).for_each(|index| world.drain(index));
    }
}
