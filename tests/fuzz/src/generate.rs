//! Random histories.
//!
//! Each history uses only a few messages and a random subset of the actions. A fault that needs five
//! particular calls is then far more likely than if every history drew from everything.

pub mod traffic;

use fastrand::Rng;

use crate::{
    history::{Call, Delay, History, Poll, READ_COMMITTED, Retry, Step, Via, Wait},
    message::{CONTEXTS, Context, Delivery, FAMILIES, Message, NO_CONTEXT, Ordering},
};

/// Skipped messages are kept for 30 days. Histories are shorter, so none may vanish.
const MOST_DAYS: u8 = 28;

/// Declarations of a sequence. The last one is only for conditions.
const VARIANTS: [&str; 6] = [
    "strict",
    "skip",
    "recording",
    "shorter",
    "dropped",
    "unordered",
];

/// How often sessions meet in a history.
const RUSHES: usize = 3;

/// The calls of a history with a single session.
const SOLO_CALLS: usize = 30;

/// The functions and options that the inbox under test has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Api {
    /// Those of version 0.4.0, whose known faults show what the fuzzer can find.
    Old,
    /// Those of version 0.5.0, which has the consumer protocol, but cannot pause or postpone.
    Protocol,
    /// Those of versions 0.6.0 to 0.18.0, whose sequences cannot share types.
    Pauses,
    /// All.
    Current,
}

/// Makes a call about a message.
type Action = fn(&mut Generator, &'static Message) -> Call;

/// The actions of all versions, with their weights.
const ACTIONS: &[(usize, Action)] = &[
    (6, Generator::receive),
    (2, Generator::claim),
    (4, Generator::next),
    (4, Generator::fail),
    (2, |it, message| Call::FailStored(message, it.retry_after())),
    (2, Generator::retry),
    (2, |_, message| Call::Operate("inbox_force", message)),
    (2, |_, message| Call::Operate("inbox_skip", message)),
    (2, Generator::manage),
    (2, Generator::declare),
    (1, Generator::inspect),
];

/// The actions of the consumer protocol.
const PROTOCOL: &[(usize, Action)] = &[
    (6, |it, message| it.deliver(message, Via::Take)),
    (4, |it, message| it.deliver(message, Via::Put)),
    (4, Generator::record_failure),
    (5, Generator::poll),
];

/// The actions for an outage.
const OUTAGE: &[(usize, Action)] = &[
    (4, Generator::postpone),
    (2, |_, message| Call::Pause(message.owner)),
    (2, |_, message| Call::Resume(message.owner)),
];

struct Generator {
    rng: Rng,
    api: Api,
    /// The current messages. They are few, so that sessions get in each other's way.
    messages: Vec<&'static Message>,
    actions: Vec<Action>,
    /// The usual context of the messages, and another one.
    contexts: [Context; 2],
    /// Whether the same id is sent in several contexts.
    mixes_contexts: bool,
    /// Whether streams also get messages without a context. Only the protocol knows these as the same ones.
    omits_contexts: bool,
    /// Whether most messages are new when they are taken. Only these reach the extension's compiled code.
    takes_new: bool,
    days_left: u8,
}

/// Returns the history of a seed: always the same one.
pub fn history(seed: u64, sessions: usize, api: Api) -> History {
    let mut generator = Generator::new(Rng::with_seed(seed), api);
    let mut history = History::new();
    match seed % 8 {
        0 => {
            // A message that changes its context is an error, which would end the storm.
            generator.mixes_contexts = false;
            generator.add_past(&mut history);
            generator.add_storm(&mut history, sessions);
        }
        1..5 => {
            for _ in 0..RUSHES {
                generator.add_past(&mut history);
                generator.add_rush(&mut history, sessions);
                generator.add_pause(&mut history);
            }
        }
        _ => generator.add_solo(&mut history),
    }
    history
}

impl Generator {
    fn new(mut rng: Rng, api: Api) -> Self {
        Self {
            mixes_contexts: rng.bool(),
            omits_contexts: api >= Api::Protocol && rng.u8(..5) == 0,
            takes_new: api >= Api::Protocol && rng.u8(..4) == 0,
            rng,
            api,
            messages: Vec::new(),
            actions: Vec::new(),
            contexts: [CONTEXTS[0], CONTEXTS[1]],
            days_left: MOST_DAYS,
        }
    }

    fn one_in(&mut self, chances: u8) -> bool {
        self.rng.u8(..chances) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.rng.usize(..from.len())]
    }

    fn choose_messages(&mut self, counts: &[usize]) {
        let has_option = |it: &Message| it.keeps_order() || it.starts_anywhere();
        let mut families = [FAMILIES, &FAMILIES[..1]].concat();
        families.retain(|family| self.api >= Api::Protocol || !family.iter().any(has_option));
        families.retain(|family| self.api == Api::Current || !family[0].is_shared());
        self.messages = self.pick(&families).iter().collect();
        // Without the first messages of a sequence, all others only wait.
        if self.rng.bool() {
            self.rng.shuffle(&mut self.messages);
        }
        let count = self.pick(counts);
        self.messages.truncate(count);
    }

    fn choose_actions(&mut self) {
        let has_protocol = self.api >= Api::Protocol && !self.one_in(4);
        let protocol = if has_protocol { PROTOCOL } else { &[] };
        let has_outage = has_protocol && self.api >= Api::Pauses && self.rng.bool();
        let outage = if has_outage { OUTAGE } else { &[] };
        self.actions = vec![protocol.first().unwrap_or(&ACTIONS[0]).1; 2];
        if self.takes_new {
            self.actions.extend([PROTOCOL[0].1; 16]);
        }
        for (actions, left_out) in [(ACTIONS, 2), (protocol, 4), (outage, 5)] {
            for &(weight, action) in actions {
                if !self.one_in(left_out) {
                    self.actions.extend(vec![action; weight]);
                }
            }
        }
    }

    /// A long life of a few messages, mostly in one session, in which instances end and claims expire.
    fn add_solo(&mut self, history: &mut History) {
        self.choose_messages(&[3, 3, 4, 6]);
        self.choose_actions();
        // Only an instance that exists can be busy.
        if !self.messages[0].is_plain() && self.rng.bool() {
            history.push((
                0,
                Step::Call(Call::Open(self.messages[0].owner, CONTEXTS[0])),
            ));
        }
        if self.one_in(3) {
            self.add_handler(history);
        } else if self.api >= Api::Protocol && self.messages[0].ordering == Ordering::Arrival {
            self.add_put_beside_handler(history);
        }
        for _ in 0..SOLO_CALLS {
            let call = match self.rng.u8(..100) {
                0..6 => {
                    let days = self.pick(&[1, 5, 11, 11]);
                    history.extend(self.pass_time(days).map(|step| (0, step)));
                    Call::Housekeeping
                }
                6..10 => self.call_outside_transaction(),
                10 if self.api >= Api::Protocol && self.one_in(3) => Call::Reset,
                11..16 => {
                    self.add_handler(history);
                    self.call()
                }
                16 if self.api >= Api::Pauses => {
                    let message = self.pick(&self.messages.clone());
                    let conflict = Call::RecordFailure(self.delivery(message), Retry::Transient);
                    history.extend(vec![(0, Step::Call(conflict)); self.rng.usize(4..=6)]);
                    self.call()
                }
                17 if self.api >= Api::Pauses => {
                    self.add_crashes(history);
                    self.call()
                }
                _ => self.call(),
            };
            history.push((0, Step::Call(call)));
        }
    }

    /// Polls whose workers never come back.
    fn add_crashes(&mut self, history: &mut History) {
        let poll = Call::Poll(Poll {
            owner: self.messages[0].owner,
            max_messages: 100,
            expires: true,
            max_attempts: self.pick(&[2, 10]),
            context: None,
        });
        history.extend(vec![(0, Step::Call(poll)); self.rng.usize(2..=4)]);
    }

    /// A message is put while the handler of its context runs, and the next one comes from the broker.
    fn add_put_beside_handler(&mut self, history: &mut History) {
        let [first, second, third] = [0, 1, 2].map(|it| (self.messages[it], CONTEXTS[0]));
        let via = match self.omits_contexts {
            true => Via::Take,
            false => self.pick(&[Via::Take, Via::Receive(Wait::Yes)]),
        };
        let next = self.pick(&[
            Call::Deliver(third, via),
            Call::DeliverBatch([third; 3], via),
        ]);
        history.extend([
            (0, Step::Call(Call::Deliver(first, Via::Put))),
            (1, Step::Begin(READ_COMMITTED)),
            (1, Step::Call(Call::Deliver(first, Via::Take))),
            (0, Step::Call(Call::Deliver(second, Via::Put))),
            (1, self.pick(&[Step::Commit, Step::Commit, Step::Rollback])),
        ]);
        for _ in 0..self.pick(&[0, 0, 1, 2]) {
            history.push((0, Step::Call(self.call())));
        }
        history.push((0, Step::Call(next)));
    }

    /// A transaction that stays open while another session puts or polls.
    fn add_handler(&mut self, history: &mut History) {
        history.extend([
            (1, Step::Begin(READ_COMMITTED)),
            (1, Step::Call(self.call())),
        ]);
        for _ in 0..self.rng.u8(1..3) {
            let message = self.pick(&self.messages.clone());
            let call = match (self.api, self.one_in(3)) {
                (Api::Old, _) => self.call(),
                (_, true) => self.poll(message),
                (_, false) => self.deliver(message, Via::Put),
            };
            history.push((0, Step::Call(call)));
        }
        history.push((1, self.pick(&[Step::Commit, Step::Rollback])));
    }

    /// Chooses messages, and what happened to them before.
    fn add_past(&mut self, history: &mut History) {
        self.choose_messages(&[1, 2, 2, 3, 3]);
        self.choose_actions();
        for message in self.messages.clone() {
            let call = match self.rng.u8(..10) {
                0..3 => continue,
                3..8 if self.takes_new => continue,
                3..5 => self.receive(message),
                5 if self.api >= Api::Protocol => self.deliver(message, Via::Put),
                _ => self.fail(message),
            };
            history.push((0, Step::Call(call)));
        }
        // The first ones seal the claims, and the others pack them.
        for _ in 0..self.pick(&[0, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6]) {
            history.push((0, Step::Call(Call::Housekeeping)));
        }
    }

    /// Some transactions in each session, all at the same time.
    fn add_rush(&mut self, history: &mut History, sessions: usize) {
        let sessions = self.pick(&[3, 3, 3, 4, sessions]);
        let mut scripts: Vec<Vec<Step>> = Vec::new();
        for _ in 0..sessions {
            scripts.push(self.transaction().into_iter().rev().collect());
        }
        while scripts.iter().any(|script| !script.is_empty()) {
            let session = self.rng.usize(..sessions);
            history.extend(scripts[session].pop().map(|step| (session, step)));
        }
    }

    /// One or two calls in each session, again and again.
    fn add_storm(&mut self, history: &mut History, sessions: usize) {
        for session in 0..sessions {
            for _ in 0..self.rng.usize(1..=2) {
                let call = self.repeated_call();
                // The error of a late failure would end the storm.
                let may_be_late = matches!(call, Call::Fail((message, _), _) if message.is_plain());
                if !may_be_late && !matches!(call, Call::Declare(..)) {
                    history.push((session, Step::Repeat(call)));
                }
            }
        }
        // One of them packs and merges meanwhile.
        history.push((0, Step::Repeat(Call::Housekeeping)));
    }

    /// Prefers calls that change a row while others look for it.
    fn repeated_call(&mut self) -> Call {
        let message = self.pick(&self.messages.clone());
        match self.rng.u8(..10) {
            0..2 if message.is_plain() => Call::Annotate(message),
            2..4 => self.receive(message),
            4 => Call::Operate("inbox_retry", message),
            5 => Call::FailStored(message, self.pick(&[None, Some(0)])),
            _ => self.call(),
        }
    }

    /// Time between two rushes. In three weeks, with housekeeping, all claims expire.
    fn add_pause(&mut self, history: &mut History) {
        let weeks = match self.rng.u8(..16) {
            0 => 3,
            1 => 1,
            _ => 0,
        };
        for _ in 0..weeks {
            history.extend(self.pass_time(7).map(|step| (0, step)));
            history.push((0, Step::Call(Call::Housekeeping)));
        }
    }

    fn pass_time(&mut self, days: u8) -> Option<Step> {
        self.days_left = self.days_left.checked_sub(days)?;
        Some(Step::Call(Call::PassTime(days)))
    }

    fn transaction(&mut self) -> Vec<Step> {
        match self.rng.u8(..20) {
            0 => return vec![Step::Call(self.call_outside_transaction())],
            1 if self.rng.bool() => return self.pass_time(5).into_iter().collect(),
            2..6 => return vec![Step::Call(self.call())],
            _ => {}
        }
        let level = self.pick(&[
            READ_COMMITTED,
            READ_COMMITTED,
            "REPEATABLE READ",
            "SERIALIZABLE",
        ]);
        let mut steps = vec![Step::Begin(level)];
        if level != READ_COMMITTED && !self.one_in(4) {
            steps.push(Step::Look);
        }
        for _ in 0..self.pick(&[1, 1, 1, 1, 2, 3]) {
            let call = Step::Call(self.call());
            match self.rng.u8(..10) {
                0 => steps.extend([Step::Savepoint, call, Step::Undo]),
                1 => steps.extend([Step::Savepoint, call]),
                _ => steps.push(call),
            }
        }
        steps.push(match self.rng.u8(..60) {
            0 => Step::Kill,
            1..15 => Step::Rollback,
            _ => Step::Commit,
        });
        steps
    }

    fn call(&mut self) -> Call {
        let message = self.pick(&self.messages.clone());
        self.pick(&self.actions.clone())(self, message)
    }

    fn call_outside_transaction(&mut self) -> Call {
        let message = self.pick(&self.messages.clone());
        match (self.api, self.rng.u8(..4)) {
            (Api::Protocol | Api::Pauses | Api::Current, 0) => Call::RunHousekeeping,
            (Api::Protocol | Api::Pauses | Api::Current, 1) => {
                Call::TakeWithoutDone(self.delivery(message))
            }
            _ => Call::Housekeeping,
        }
    }

    fn context(&mut self) -> Context {
        let is_other = self.mixes_contexts && self.one_in(3);
        self.contexts[usize::from(is_other)]
    }

    fn delivery(&mut self, message: &'static Message) -> Delivery {
        let may_have_none = self.omits_contexts && message.is_untyped();
        match message.is_plain() || may_have_none && self.one_in(5) {
            true => (message, NO_CONTEXT),
            false => (message, self.context()),
        }
    }

    fn deliver(&mut self, message: &'static Message, via: Via) -> Call {
        let via = match via {
            Via::Claim(_) | Via::Receive(_) if self.omits_contexts => Via::Take,
            _ => via,
        };
        let has_batch = match via {
            Via::Claim(_) => message.is_plain(),
            _ => self.api >= Api::Protocol,
        };
        if !has_batch || !self.one_in(4) {
            return Call::Deliver(self.delivery(message), via);
        }
        let mut messages = self.messages.clone();
        messages.retain(|it| it.owner == message.owner);
        // Set-based code needs distinct messages in order.
        let is_clean = self.rng.bool();
        let batch = [0, 1, 2].map(|index| {
            let any = self.pick(&messages);
            self.delivery(messages.get(index).filter(|_| is_clean).unwrap_or(&any))
        });
        Call::DeliverBatch(batch, via)
    }

    fn wait(&mut self) -> Wait {
        if self.one_in(5) { Wait::No } else { Wait::Yes }
    }

    fn claim(&mut self, message: &'static Message) -> Call {
        let wait = self.wait();
        self.deliver(message, Via::Claim(wait))
    }

    fn receive(&mut self, message: &'static Message) -> Call {
        let wait = self.wait();
        match message.is_plain() {
            true => self.deliver(message, Via::Claim(wait)),
            false => self.deliver(message, Via::Receive(wait)),
        }
    }

    fn retry(&mut self, message: &'static Message) -> Call {
        match self.api == Api::Current && self.one_in(3) {
            // Each transaction of inbox_retry_all() is one such call.
            true => Call::Operate("_inbox_retry_dead_letter", message),
            false => Call::Operate("inbox_retry", message),
        }
    }

    fn retry_after(&mut self) -> Option<u8> {
        self.pick(&[None, None, Some(0), Some(0), Some(0), Some(5)])
    }

    fn fail(&mut self, message: &'static Message) -> Call {
        if self.omits_contexts {
            return self.record_failure(message);
        }
        let delivery = self.delivery(message);
        if self.api >= Api::Protocol && self.one_in(4) {
            return Call::FailAttempt(delivery, self.rng.bool());
        }
        match self.one_in(if message.is_plain() { 2 } else { 8 }) {
            true => Call::ClaimAndFail(delivery, self.retry_after()),
            false => Call::Fail(delivery, self.retry_after()),
        }
    }

    fn record_failure(&mut self, message: &'static Message) -> Call {
        use Retry::{Later, Never, Now, Transient};
        let retry = self.pick(&[Now, Now, Later, Never, Transient]);
        Call::RecordFailure(self.delivery(message), retry)
    }

    fn postpone(&mut self, message: &'static Message) -> Call {
        let delay = self.pick(&[Delay::None, Delay::None, Delay::Long]);
        Call::Postpone(self.delivery(message), delay)
    }

    fn poll(&mut self, message: &'static Message) -> Call {
        Call::Poll(Poll {
            owner: message.owner,
            max_messages: self.pick(&[1, 2, 100]),
            expires: !self.one_in(3),
            max_attempts: self.pick(&[1, 10]),
            context: self.one_in(6).then(|| self.context()),
        })
    }

    fn next(&mut self, message: &'static Message) -> Call {
        let owners = [None, Some(message.owner), Some("billing"), Some("s")];
        match self.rng.bool() && !message.is_plain() {
            true => Call::Next(Some((message.owner, self.context())), None),
            false => Call::Next(None, self.pick(&owners)),
        }
    }

    fn manage(&mut self, message: &'static Message) -> Call {
        let functions = ["inbox_force_all", "inbox_close", "inbox_skip_gap"];
        let function = match message.ordering {
            Ordering::Plain => return Call::Release(message),
            Ordering::Position => self.pick(&functions),
            _ => self.pick(&functions[..2]),
        };
        Call::Manage(function, message.owner, self.context())
    }

    fn declare(&mut self, message: &'static Message) -> Call {
        match message.ordering {
            // The declaration of "q" changes as long as it has no instance.
            Ordering::Plain if self.rng.bool() => Call::Open("q", self.context()),
            Ordering::Plain => Call::Declare("q", self.pick(&["strict", "numbered", "dropped"])),
            Ordering::Conditions => Call::Declare(message.owner, self.pick(&VARIANTS)),
            _ => Call::Declare(message.owner, self.pick(&VARIANTS[..5])),
        }
    }

    fn inspect(&mut self, message: &'static Message) -> Call {
        match self.rng.u8(..8) {
            0 => Call::Check,
            1 if self.api >= Api::Protocol => Call::Metrics,
            2..5 if message.is_plain() => Call::Annotate(message),
            _ => Call::LookUp(message),
        }
    }
}
