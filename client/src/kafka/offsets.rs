//! Decides which offset each partition may commit (K2). It calls no Kafka library.
//!
//! Each record that the loop reads gets a *ticket*, which the loop finishes when the inbox has the record. The rules
//! are:
//!
//! 1. A partition's offset follows its oldest unfinished ticket, so no partition waits for another.
//! 2. The offset is due as soon as the partition's start is known. With `auto.offset.reset=latest`, the next owner of a
//!    partition without an offset would skip all records that are left behind.
//! 3. Tickets from before a rebalance still move the offset forwards. Otherwise a busy key would freeze it, because the
//!    copies that the loop reads after the rebalance wait behind all the originals.
//! 4. They stop doing that if the partition may have been rewound, because its records must then run again. A new *era*
//!    begins, and the tickets of older eras only hold the offset back until they are finished.
//! 5. A partition without tickets also passes the markers of transactions, which the loop never gets. Otherwise Kafka's
//!    retention would make the offset of a quiet partition invalid.

use std::{
    collections::{HashMap, VecDeque},
    mem,
};

/// A topic and one of its partitions.
pub(super) type Place<'t> = (&'t str, i32);

/// It is not `Clone`, so it can be finished only once.
#[derive(Debug)]
pub(super) struct Ticket {
    /// An index of `Offsets::partitions`.
    partition: usize,
    /// How many records of that partition were read before.
    number: usize,
    /// Whether it is the first record since its partition was assigned or rewound.
    pub(super) is_first: bool,
}

/// An offset that the inbox does not have yet.
pub(super) struct Note {
    partition: usize,
    offset: i64,
    pub(super) next_record: String,
}

#[derive(Default)]
pub(super) struct Offsets {
    partitions: Vec<Partition>,
    indexes: HashMap<String, HashMap<i32, usize>>,
    unfinished: usize,
    unacknowledged: usize,
}

#[derive(Default)]
struct Partition {
    place: (String, i32),
    state: State,
    /// In the order of reading, from the oldest unfinished one on.
    records: VecDeque<Record>,
    /// The number of the first of them.
    first_number: usize,
    era: u64,
    /// The inbox has all records before this offset.
    reached: Option<i64>,
    /// The offset that Kafka has, or that the next commit will send.
    stored: Option<i64>,
    /// The next record has at least this offset, unless the log was truncated.
    next_to_read: i64,
    /// Whether the library's position can still be one of an earlier topic of the same name.
    is_rewinding: bool,
    /// Whether a record was read since the last assignment, and in this era.
    has_read: bool,
    /// The offset that the inbox has got last. `None` if no message of this partition has reached the inbox.
    noted: Option<i64>,
}

#[derive(Default, PartialEq)]
enum State {
    #[default]
    Revoked,
    Assigned,
    Lost,
}

struct Record {
    offset: i64,
    era: u64,
    is_finished: bool,
}

impl Partition {
    fn begin_era(&mut self) {
        (self.era, self.has_read) = (self.era + 1, false);
        (self.reached, self.stored) = (None, None);
    }

    /// Removes the records before the oldest unfinished one, and returns their number.
    fn advance(&mut self) -> usize {
        let before = self.first_number;
        while let Some(record) = self.records.front() {
            if record.era == self.era {
                let offset = record.offset + i64::from(record.is_finished);
                self.reached = self.reached.max(Some(offset));
            }
            if !record.is_finished {
                break;
            }
            self.records.pop_front();
            self.first_number += 1;
        }
        self.first_number - before
    }

    fn due(&self) -> Option<i64> {
        self.reached.filter(|_| self.reached > self.stored)
    }
}

impl Offsets {
    pub(super) fn count_unfinished(&self) -> usize {
        self.unfinished
    }

    /// Counts the finished tickets behind an unfinished one.
    pub(super) fn count_unacknowledged(&self) -> usize {
        self.unacknowledged
    }

    /// Returns whether `assign` needs the partition's committed offset, to go on with the tickets that it has.
    pub(super) fn has_progress_in(&mut self, place: Place<'_>) -> bool {
        let partition = self.partition_at(place);
        !partition.records.is_empty() || partition.due().is_some()
    }

    /// `committed` is the group's offset, if it has one that we know. If it has none, `start` can say where it begins.
    pub(super) fn assign(&mut self, place: Place<'_>, committed: Option<i64>, start: Option<i64>) {
        let partition = self.partition_at(place);
        if partition.state == State::Lost || committed.is_none() || committed < partition.stored {
            partition.begin_era();
        }
        (partition.state, partition.is_rewinding) = (State::Assigned, false);
        partition.has_read = false;
        (partition.stored, partition.next_to_read) = (committed, committed.unwrap_or(0));
        if start.is_some() && partition.records.is_empty() {
            partition.reached = start;
        }
    }

    pub(super) fn revoke(&mut self, place: Place<'_>) {
        let partition = self.partition_at(place);
        if partition.state == State::Assigned {
            partition.state = State::Revoked;
        }
    }

    /// Kafka may have removed this member. The group may be empty now, and only then can an operator rewind it. That
    /// also concerns partitions that were revoked earlier. An assigned partition that is not in `places` stays assigned,
    /// because librdkafka also reports a loss if only one topic is missing or refused.
    pub(super) fn lose<'t>(&mut self, places: impl IntoIterator<Item = Place<'t>>) {
        places.into_iter().for_each(|place| self.revoke(place));
        for partition in &mut self.partitions {
            if partition.state == State::Revoked {
                partition.state = State::Lost;
            }
        }
    }

    /// The topic was deleted and created again, so no earlier offset means anything, also in a revoked partition.
    pub(super) fn begin_topic(&mut self, topic: &str) {
        for partition in self.partitions.iter_mut().filter(|it| it.place.0 == topic) {
            partition.begin_era();
            (partition.next_to_read, partition.is_rewinding) = (0, true);
        }
    }

    /// The library has passed everything before `position`, and each of those records has got a ticket.
    pub(super) fn note_position(&mut self, place: Place<'_>, position: i64) {
        let partition = self.partition_at(place);
        if partition.state == State::Assigned
            && partition.records.is_empty()
            && !partition.is_rewinding
        {
            partition.reached = partition.reached.max(Some(position));
            partition.next_to_read = partition.next_to_read.max(position);
        }
    }

    pub(super) fn read(&mut self, place: Place<'_>, offset: i64) -> Ticket {
        let index = self.index_of(place);
        let partition = &mut self.partitions[index];
        if offset < partition.next_to_read {
            partition.begin_era();
        }
        (partition.next_to_read, partition.is_rewinding) = (offset + 1, false);
        let number = partition.first_number + partition.records.len();
        partition.records.push_back(Record {
            offset,
            era: partition.era,
            is_finished: false,
        });
        partition.advance();
        self.unfinished += 1;
        Ticket {
            partition: index,
            number,
            is_first: !mem::replace(&mut partition.has_read, true),
        }
    }

    pub(super) fn finish(&mut self, tickets: impl IntoIterator<Item = Ticket>) {
        for ticket in tickets {
            let partition = &mut self.partitions[ticket.partition];
            partition.records[ticket.number - partition.first_number].is_finished = true;
            self.unfinished -= 1;
            self.unacknowledged = self.unacknowledged + 1 - partition.advance();
        }
    }

    /// Passes each offset that is due to `store`, which returns whether Kafka's library has accepted it.
    pub(super) fn store_due(&mut self, mut store: impl FnMut(Place<'_>, i64) -> bool) {
        for partition in &mut self.partitions {
            let (topic, number) = &partition.place;
            if let Some(offset) = partition.due()
                && partition.state == State::Assigned
                && store((topic, *number), offset)
            {
                partition.stored = Some(offset);
            }
        }
    }

    /// From now on, the inbox gets the offsets of this ticket's partition.
    pub(super) fn begin_notes(&mut self, ticket: &Ticket) {
        self.partitions[ticket.partition].noted.get_or_insert(0);
    }

    /// A revoked partition counts too, because its next owner notes nothing until it gets a record.
    pub(super) fn notes_due(&self) -> Vec<Note> {
        let note_of = |(partition, it): (usize, &Partition)| {
            let (offset, (topic, number)) = (it.reached?, &it.place);
            (offset != it.noted? && it.state != State::Lost).then(|| Note {
                partition,
                offset,
                next_record: format!("{topic}-{number}@{offset}"),
            })
        };
        let partitions = self.partitions.iter().enumerate();
        partitions.filter_map(note_of).collect()
    }

    pub(super) fn have_noted(&mut self, notes: Vec<Note>) {
        for note in notes {
            self.partitions[note.partition].noted = Some(note.offset);
        }
    }

    /// Returns the ticket's record as `topic-partition@offset`.
    pub(super) fn name_of(&self, ticket: &Ticket) -> String {
        let partition = &self.partitions[ticket.partition];
        let (topic, number) = &partition.place;
        let offset = partition.records[ticket.number - partition.first_number].offset;
        format!("{topic}-{number}@{offset}")
    }

    fn partition_at(&mut self, place: Place<'_>) -> &mut Partition {
        let index = self.index_of(place);
        &mut self.partitions[index]
    }

    fn index_of(&mut self, (topic, number): Place<'_>) -> usize {
        if let Some(&index) = self.indexes.get(topic).and_then(|it| it.get(&number)) {
            return index;
        }
        let index = self.partitions.len();
        let of_topic = self.indexes.entry(topic.to_owned()).or_default();
        of_topic.insert(number, index);
        self.partitions.push(Partition {
            place: (topic.to_owned(), number),
            ..Partition::default()
        });
        index
    }
}

#[cfg(test)]
mod histories;
#[cfg(test)]
mod tests;
