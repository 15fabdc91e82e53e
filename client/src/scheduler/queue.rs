//! The messages that a broker's loop has read, but not yet finished (K1). This file knows neither the broker nor the
//! database: it only says which messages may run.
//!
//! Messages are numbered in the order of reading. Each waits for its *predecessors*: the last unfinished message with
//! the same id, and that with the same context. A message is in one of five states:
//!
//! | state | meaning | next state |
//! |---|---|---|
//! | blocked | It has an unfinished predecessor. | ready, or taken together with its predecessors |
//! | ready | It has none. | taken |
//! | taken | A task has it. | finished, set aside, or given back to be blocked or ready again |
//! | set aside | Its transaction has raised an error. | ready |
//! | finished | The inbox has it, and the queue forgets it. | |
//!
//! No operation looks at more than the messages that it is given or returns, and their direct successors.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    mem,
};

/// A message's place in the order of reading.
pub(super) type Number = usize;

/// Messages that have a key in common run one after the other. The id also counts across contexts, because a race
/// would otherwise decide which message is the duplicate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Id(String),
    Context(String),
}

/// What the queue must know about a message.
pub(super) struct Arrival<M, T> {
    pub(super) message: M,
    pub(super) ticket: T,
    pub(super) keys: Vec<Key>,
    pub(super) bytes: usize,
}

/// How many messages a share may have.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    /// With so many, it leaves other ready messages to other tasks.
    pub(super) enough: usize,
    /// Up to this, it still takes those that wait for its own, because no other task could run them.
    pub(super) most: usize,
}

/// A queue of messages `M`. A *ticket* `T` is what the loop needs to acknowledge one.
pub(super) struct Queue<M, T> {
    unfinished: BTreeMap<Number, Entry<M, T>>,
    ready: BTreeSet<Number>,
    /// In the order in which they were set aside.
    aside: VecDeque<Number>,
    /// The last unfinished message with each key.
    newest: HashMap<Key, Number>,
    bytes: usize,
    taken: usize,
    /// How many messages were ever added.
    added: usize,
}

struct Entry<M, T> {
    /// `None` while a task has it.
    message: Option<M>,
    ticket: T,
    was_set_aside: bool,
    keys: Vec<Key>,
    bytes: usize,
    /// A message that has both keys in common with this one counts twice, here and in `successors`.
    predecessors: usize,
    successors: Vec<Number>,
}

impl<M, T> Queue<M, T> {
    pub(super) fn new() -> Self {
        Self {
            unfinished: BTreeMap::new(),
            ready: BTreeSet::new(),
            aside: VecDeque::new(),
            newest: HashMap::new(),
            bytes: 0,
            taken: 0,
            added: 0,
        }
    }

    pub(super) fn oldest_ticket(&self) -> Option<&T> {
        self.unfinished.values().next().map(|it| &it.ticket)
    }

    pub(super) fn oldest_ready(&self) -> Option<&M> {
        self.unfinished.get(self.ready.first()?)?.message.as_ref()
    }

    pub(super) fn is_newest(&self, number: Number) -> bool {
        number + 1 == self.added
    }

    /// Returns the size of the unfinished messages.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn count_unfinished(&self) -> usize {
        self.unfinished.len()
    }

    pub(super) fn count_ready(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn count_aside(&self) -> usize {
        self.aside.len()
    }

    pub(super) fn count_taken(&self) -> usize {
        self.taken
    }

    /// Returns whether a share could have so many messages.
    pub(super) fn can_fill(&self, count: usize) -> bool {
        let size = Size {
            enough: count,
            most: count,
        };
        self.choose(size).len() == count
    }

    pub(super) fn add(&mut self, arrival: Arrival<M, T>) {
        let number = self.added;
        let mut predecessors = 0;
        for key in &arrival.keys {
            let previous = self.newest.insert(key.clone(), number);
            if let Some(previous) = previous.and_then(|it| self.unfinished.get_mut(&it)) {
                previous.successors.push(number);
                predecessors += 1;
            }
        }
        if predecessors == 0 {
            self.ready.insert(number);
        }
        self.added += 1;
        self.bytes += arrival.bytes;
        let entry = Entry {
            message: Some(arrival.message),
            ticket: arrival.ticket,
            was_set_aside: false,
            keys: arrival.keys,
            bytes: arrival.bytes,
            predecessors,
            successors: Vec::new(),
        };
        self.unfinished.insert(number, entry);
    }

    /// Returns a *share*: messages that one task may run in this order. It must finish them from the first one on, and
    /// can give them back from the last one on.
    pub(super) fn take(&mut self, size: Size) -> Vec<(Number, M)> {
        let mut numbers = self.choose(size);
        self.taken += numbers.len();
        numbers.sort_unstable();
        let take_one = |number| {
            self.ready.remove(&number);
            Some((number, self.unfinished.get_mut(&number)?.message.take()?))
        };
        numbers.into_iter().filter_map(take_one).collect()
    }

    /// Chooses the oldest ready message, all that wait only for chosen ones, and then the next ready message. A share
    /// thus holds as few keys as possible, and leaves the others to other tasks.
    fn choose(&self, size: Size) -> Vec<Number> {
        let (mut chosen, mut followers) = (Vec::new(), Vec::new());
        let mut ready = self.ready.iter().copied();
        let mut chosen_predecessors = HashMap::<Number, usize>::new();
        while chosen.len() < size.most
            && let Some(number) = followers
                .pop()
                .or_else(|| ready.next().filter(|_| chosen.len() < size.enough))
        {
            chosen.push(number);
            for &successor in &self.unfinished[&number].successors {
                let count = chosen_predecessors.entry(successor).or_default();
                *count += 1;
                if *count == self.unfinished[&successor].predecessors {
                    followers.push(successor);
                }
            }
        }
        chosen
    }

    pub(super) fn give_back(&mut self, number: Number, message: M) {
        if let Some(entry) = self.unfinished.get_mut(&number) {
            entry.message = Some(message);
            self.taken -= 1;
            if entry.predecessors == 0 {
                self.ready.insert(number);
            }
        }
    }

    /// Takes back the first message of a share, which no task gets until `bring_back` is called. Returns whether that
    /// happens to it for the first time.
    pub(super) fn set_aside(&mut self, number: Number, message: M) -> bool {
        let Some(entry) = self.unfinished.get_mut(&number) else {
            return false;
        };
        entry.message = Some(message);
        self.taken -= 1;
        self.aside.push_back(number);
        !mem::replace(&mut entry.was_set_aside, true)
    }

    /// Makes the message ready that has been set aside for longest, if there is one.
    pub(super) fn bring_back(&mut self) -> Option<Number> {
        let number = self.aside.pop_front()?;
        self.ready.insert(number);
        Some(number)
    }

    pub(super) fn finish(&mut self, number: Number) -> Option<T> {
        let entry = self.unfinished.remove(&number)?;
        self.taken -= 1;
        self.bytes -= entry.bytes;
        for key in &entry.keys {
            if self.newest.get(key) == Some(&number) {
                self.newest.remove(key);
            }
        }
        for number in entry.successors {
            if let Some(successor) = self.unfinished.get_mut(&number) {
                successor.predecessors -= 1;
                if successor.predecessors == 0 && successor.message.is_some() {
                    self.ready.insert(number);
                }
            }
        }
        Some(entry.ticket)
    }
}

#[cfg(test)]
mod tests;
