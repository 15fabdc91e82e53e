//! Compares the queue with a model that looks at all messages, while tasks take, finish and give back at random.

use fastrand::Rng;

use super::*;

const TASKS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Waiting,
    TakenBy(usize),
    Aside,
    Finished,
}

/// A message is its own number, and so is its ticket.
struct World {
    random: Rng,
    queue: Queue<Number, Number>,
    /// The keys, the bytes and the state of each message that was read.
    model: Vec<(Vec<Key>, usize, State)>,
    shares: [VecDeque<Number>; TASKS],
    aside: VecDeque<Number>,
    ever_set_aside: BTreeSet<Number>,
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
            queue: Queue::new(),
            model: Vec::new(),
            shares: Default::default(),
            aside: VecDeque::new(),
            ever_set_aside: BTreeSet::new(),
        }
    }

    fn unfinished(&self) -> impl Iterator<Item = Number> {
        (0..self.model.len()).filter(|&it| self.model[it].2 != State::Finished)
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
        for _ in 0..self.random.usize(..8) {
            let mut keys = vec![Key::Id(self.random.usize(..self.ids).to_string())];
            if self.random.usize(..5) > 0 {
                keys.push(Key::Context(self.random.usize(..self.contexts).to_string()));
            }
            let (message, bytes) = (self.model.len(), self.random.usize(..30));
            self.model.push((keys.clone(), bytes, State::Waiting));
            self.queue.add(Arrival {
                message,
                ticket: message,
                keys,
                bytes,
            });
        }
        assert!(self.model.is_empty() || self.queue.is_newest(self.model.len() - 1));
    }

    fn take(&mut self, task: usize) {
        let most = self.random.usize(1..10);
        let is_waiting = |&it: &Number| self.model[it].2 == State::Waiting;
        let mut waiting = self.unfinished().filter(is_waiting);
        let oldest_ready = waiting.find(|&it| self.may_run(it, State::Finished));
        drop(waiting);
        assert_eq!(self.queue.oldest_ready(), oldest_ready.as_ref());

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
            assert_eq!(self.queue.finish(number), Some(number));
        }
    }

    fn give_back(&mut self, task: usize, kept: usize) {
        for number in self.shares[task].split_off(kept) {
            self.model[number].2 = State::Waiting;
            self.queue.give_back(number, number);
        }
    }

    fn set_aside(&mut self, task: usize) {
        self.give_back(task, 1);
        let number = self.shares[task].pop_back().unwrap();
        let is_first_time = self.ever_set_aside.insert(number);
        assert_eq!(self.queue.set_aside(number, number), is_first_time);
        self.model[number].2 = State::Aside;
        self.aside.push_back(number);
    }

    fn bring_back(&mut self) {
        assert_eq!(self.queue.bring_back(), self.aside.front().copied());
        if let Some(number) = self.aside.pop_front() {
            self.model[number].2 = State::Waiting;
        }
    }

    fn check_counts(&self) {
        assert_eq!(
            self.queue.oldest_ticket().copied(),
            self.unfinished().next()
        );
        let bytes: usize = self.unfinished().map(|it| self.model[it].1).sum();
        assert_eq!(self.queue.bytes(), bytes);
        assert_eq!(self.queue.count_aside(), self.aside.len());
        assert_eq!(self.queue.count_unfinished(), self.unfinished().count());
        let taken: usize = self.shares.iter().map(VecDeque::len).sum();
        assert_eq!(self.queue.count_taken(), taken);
    }

    /// Task 0 is slow, so that messages pile up behind its share.
    fn step(&mut self) {
        let task = self.random.usize(..TASKS);
        match self.random.usize(..10) {
            0..2 if self.queue.count_unfinished() < 30 => self.read(),
            3 => self.bring_back(),
            _ if self.shares[task].is_empty() => self.take(task),
            _ if task == 0 && self.random.usize(..50) > 0 => {}
            2 => {
                let kept = self.random.usize(..=self.shares[task].len());
                self.give_back(task, kept);
            }
            4 => self.set_aside(task),
            _ => self.finish(task),
        }
        self.check_counts();
    }

    fn drain(&mut self) {
        (0..TASKS).for_each(|task| self.give_back(task, 0));
        while !self.aside.is_empty() {
            self.bring_back();
        }
        while self.queue.count_ready() > 0 {
            self.take(0);
            while !self.shares[0].is_empty() {
                self.finish(0);
            }
        }
        self.check_counts();
    }
}

#[test]
fn random_histories_keep_order_and_progress() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..800).for_each(|_| world.step());
        world.drain();
        assert!(world.unfinished().next().is_none() && world.queue.newest.is_empty());
    }
}

#[test]
fn a_share_takes_whole_contexts_and_leaves_the_others() {
    let mut queue = Queue::new();
    let arrivals = "abcabcabcddddddd".chars().map(|it| Arrival {
        message: it,
        ticket: (),
        keys: vec![Key::Context(it.into())],
        bytes: 0,
    });
    arrivals.for_each(|it| queue.add(it));
    let size = Size { enough: 2, most: 5 };
    let mut take = || String::from_iter(queue.take(size).into_iter().map(|it| it.1));
    assert_eq!(
        [take(), take(), take(), take(), take()],
        ["aaa", "bbb", "ccc", "ddddd", ""]
    );
}
