//! Compares the queue with a model that looks at all messages, while tasks take, finish and give back at random.

use std::mem;

use fastrand::Rng;

use super::*;

const LIMITS: Limits = Limits {
    unfinished: 30,
    bytes: 400,
    unacknowledged: 60,
};
const TASKS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Waiting,
    TakenBy(usize),
    Finished,
}

/// A message is its own number, and a receipt is the number that follows its poll.
struct World {
    random: Rng,
    queue: Queue<Number, Number>,
    /// The keys, the bytes and the state of each message that was read.
    model: Vec<(Vec<Key>, usize, State)>,
    shares: [VecDeque<Number>; TASKS],
    unacknowledged_polls: VecDeque<Number>,
    acknowledged: Number,
    contexts: usize,
    ids: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        Self {
            contexts: [1, 3, 100][random.usize(..3)],
            ids: [10, 1000][random.usize(..2)],
            random,
            queue: Queue::new(LIMITS),
            model: Vec::new(),
            shares: Default::default(),
            unacknowledged_polls: VecDeque::new(),
            acknowledged: 0,
        }
    }

    fn unfinished(&self) -> impl Iterator<Item = Number> {
        (self.acknowledged..self.model.len()).filter(|&it| self.model[it].2 != State::Finished)
    }

    /// Whether all earlier messages with one of its keys are finished, or in this state.
    fn may_run(&self, number: Number, allowed: State) -> bool {
        let keys = &self.model[number].0;
        let earlier = self.unfinished().take_while(|&it| it < number);
        earlier.map(|it| &self.model[it]).all(|(others, _, state)| {
            *state == allowed || !others.iter().any(|it| keys.contains(it))
        })
    }

    /// Ids and contexts have the same texts, which must not be confused.
    fn read(&mut self) {
        let mut arrivals = Vec::new();
        for _ in 0..self.random.usize(..8) {
            let mut keys = vec![Key::Id(self.random.usize(..self.ids).to_string())];
            if self.random.usize(..5) > 0 {
                keys.push(Key::Context(self.random.usize(..self.contexts).to_string()));
            }
            let (message, bytes) = (self.model.len(), self.random.usize(..30));
            self.model.push((keys.clone(), bytes, State::Waiting));
            arrivals.push(Arrival {
                message,
                keys,
                bytes,
            });
        }
        self.queue.add_poll(arrivals, self.model.len());
        self.unacknowledged_polls.push_back(self.model.len());
    }

    fn take(&mut self, task: usize) {
        let most = self.random.usize(1..10);
        let is_waiting = |&it: &Number| self.model[it].2 == State::Waiting;
        let mut waiting = self.unfinished().filter(is_waiting);
        let oldest_ready = waiting.find(|&it| self.may_run(it, State::Finished));
        drop(waiting);

        let enough = self.random.usize(1..=most);
        let can_fill = self.queue.can_fill(enough);
        let share = self.queue.take(Size { enough, most });
        assert!(share.len() <= most && can_fill == (share.len() >= enough));
        assert!(share.is_sorted());
        assert_eq!(share.first().map(|it| it.0), oldest_ready, "progress");
        for (number, message) in share {
            assert_eq!((number, self.model[number].2), (message, State::Waiting));
            assert!(self.may_run(number, State::TakenBy(task)), "order");
            self.model[number].2 = State::TakenBy(task);
            self.shares[task].push_back(number);
        }
        let could_join = |it: Number| {
            self.model[it].2 == State::Waiting && self.may_run(it, State::TakenBy(task))
        };
        assert!(
            can_fill || !self.unfinished().any(could_join),
            "a short share"
        );
    }

    fn finish(&mut self, task: usize) {
        if let Some(number) = self.shares[task].pop_front() {
            assert!(self.may_run(number, State::Finished), "order");
            self.model[number].2 = State::Finished;
            self.queue.finish(number);
        }
    }

    fn give_back(&mut self, task: usize) {
        let kept = self.random.usize(..=self.shares[task].len());
        for number in self.shares[task].split_off(kept) {
            self.model[number].2 = State::Waiting;
            self.queue.give_back(number, number);
        }
    }

    fn check_offsets_and_bounds(&mut self) {
        let oldest = self.unfinished().next().unwrap_or(self.model.len());
        let finished = self
            .unacknowledged_polls
            .partition_point(|&end| end <= oldest);
        let expected = Vec::from_iter(self.unacknowledged_polls.drain(..finished));
        assert_eq!(self.queue.acknowledge(), expected, "offsets");
        self.acknowledged = expected.last().copied().unwrap_or(self.acknowledged);

        let unfinished = self.unfinished().count();
        let bytes: usize = self.unfinished().map(|it| self.model[it].1).sum();
        let has_room = unfinished < LIMITS.unfinished
            && bytes < LIMITS.bytes
            && self.model.len() - self.acknowledged - unfinished < LIMITS.unacknowledged;
        assert_eq!(self.queue.has_room(), has_room, "bounds");
        assert_eq!(self.queue.count_unfinished(), unfinished);
        let taken: usize = self.shares.iter().map(VecDeque::len).sum();
        assert_eq!(self.queue.count_taken(), taken);
    }

    /// Task 0 is slow, so that finished messages pile up behind its share.
    fn step(&mut self) {
        let task = self.random.usize(..TASKS);
        match self.random.usize(..10) {
            0..2 if self.queue.has_room() => self.read(),
            _ if self.shares[task].is_empty() => self.take(task),
            _ if task == 0 && self.random.usize(..50) > 0 => {}
            2 => self.give_back(task),
            _ => self.finish(task),
        }
        self.check_offsets_and_bounds();
    }

    fn drain(&mut self) {
        for task in 0..TASKS {
            for number in mem::take(&mut self.shares[task]) {
                self.model[number].2 = State::Waiting;
                self.queue.give_back(number, number);
            }
        }
        while self.queue.count_ready() > 0 {
            self.take(0);
            while !self.shares[0].is_empty() {
                self.finish(0);
            }
        }
        self.check_offsets_and_bounds();
    }
}

#[test]
fn random_histories_keep_order_bounds_progress_and_offsets() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..800).for_each(|_| world.step());
        world.drain();
        assert_eq!(world.acknowledged, world.model.len());
        let queue = &world.queue;
        assert!(queue.newest.is_empty() && queue.polls.is_empty() && queue.bytes == 0);
    }
}

#[test]
fn a_share_takes_whole_contexts_and_leaves_the_others() {
    let mut queue = Queue::new(LIMITS);
    let arrivals = "abcabcabcddddddd".chars().map(|it| Arrival {
        message: it,
        keys: vec![Key::Context(it.into())],
        bytes: 0,
    });
    queue.add_poll(arrivals, ());
    let size = Size { enough: 2, most: 5 };
    let mut take = || String::from_iter(queue.take(size).into_iter().map(|it| it.1));
    assert_eq!(
        [take(), take(), take(), take(), take()],
        ["aaa", "bbb", "ccc", "ddddd", ""]
    );
}
