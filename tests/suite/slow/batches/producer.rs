//! Random messages.

use fastrand::Rng;

/// A consumer of `setup.sql`.
pub struct Consumer {
    pub name: &'static str,
    /// Its declared types, in an order that satisfies their conditions.
    pub types: &'static [&'static str],
}

const fn consumer(name: &'static str, types: &'static [&'static str]) -> Consumer {
    Consumer { name, types }
}

pub const CONSUMERS: &[Consumer] = &[
    consumer("plain", &[]),
    consumer("arrival", &[]),
    consumer("typed_arrival", &["t1", "t2"]),
    consumer("stream", &[]),
    consumer("long_stream", &["l1", "l2"]),
    consumer("anywhere", &[]),
    consumer("recorded", &[]),
    consumer("ending", &["e1", "e1", "e1", "e1", "e2"]),
    consumer("conditions", &["c1", "c2", "c3", "c4"]),
    consumer("keep_order", &["k1", "k2", "k2", "k2"]),
];

/// The contexts of usual batches. One more is for `new_context`.
const CONTEXTS: usize = 4;

#[derive(Clone)]
pub struct Message {
    pub id: String,
    pub context: Option<String>,
    /// The type for `inbox_receive`.
    pub kind: &'static str,
    /// The type for `inbox_take`.
    pub label: Option<&'static str>,
    pub position: Option<usize>,
    pub payload: Option<String>,
    pub key: Option<String>,
    pub headers: Option<String>,
}

/// Numbers the messages of each context of a consumer.
pub struct Producer {
    pub consumer: &'static Consumer,
    pub sent: Vec<Message>,
    counts: [usize; CONTEXTS + 1],
    /// Messages that were overtaken, and come in a later batch.
    delayed: Vec<Message>,
}

impl Producer {
    pub fn new(consumer: &'static Consumer) -> Self {
        let start = if consumer.name == "anywhere" { 40 } else { 0 };
        Self {
            consumer,
            sent: Vec::new(),
            counts: [start; CONTEXTS + 1],
            delayed: Vec::new(),
        }
    }

    /// New messages in order, as a healthy broker delivers them.
    pub fn clean(&mut self, rng: &mut Rng, count: usize) -> Vec<Message> {
        let contexts = rng.usize(1..=CONTEXTS);
        (0..count)
            .map(|_| self.next(rng.usize(..contexts), rng))
            .collect()
    }

    /// New messages in order, in a context that has had none.
    pub fn new_context(&mut self, rng: &mut Rng, count: usize) -> Vec<Message> {
        (0..count).map(|_| self.next(CONTEXTS, rng)).collect()
    }

    fn next(&mut self, context: usize, rng: &mut Rng) -> Message {
        let Consumer { name, types } = self.consumer;
        let declared = types.iter().cycle().nth(self.counts[context]).copied();
        self.counts[context] += 1;
        // The order of the ids must not matter, although a batch locks in that order.
        let id = format!("{}{}", rng.alphabetic(), self.sent.len());
        let message = Message {
            context: (*name != "plain").then(|| format!("k{context}")),
            kind: declared.unwrap_or(name),
            label: declared.or(rng.bool().then_some("label")),
            position: Some(self.counts[context]),
            payload: (rng.u8(..5) > 0).then(|| format!("ä {id}")),
            key: rng.bool().then(|| format!("key {id}")),
            headers: rng.bool().then(|| format!(r#"{{"id": "{id}"}}"#)),
            id,
        };
        self.sent.push(message.clone());
        message
    }

    /// With only a few flaws, most of a batch still qualifies for the set-based code.
    pub fn with_flaws(
        &mut self,
        rng: &mut Rng,
        mut batch: Vec<Message>,
        most: usize,
        mixes_sequences: bool,
    ) -> Vec<Message> {
        for _ in 0..rng.usize(..=most) {
            if mixes_sequences && rng.u8(..6) == 0 {
                let at = rng.usize(..=batch.len());
                batch.splice(
                    at..at,
                    Self::new(rng.choice(&CONSUMERS[1..]).unwrap()).clean(rng, 2),
                );
            } else {
                self.spoil(rng, &mut batch);
            }
        }
        batch
    }

    fn spoil(&mut self, rng: &mut Rng, batch: &mut Vec<Message>) {
        if batch.is_empty() {
            return batch.append(&mut self.delayed);
        }
        let (at, other) = (rng.usize(..batch.len()), rng.usize(..batch.len()));
        let old = self.sent[rng.usize(..self.sent.len())].clone();
        match rng.u8(..24) {
            0..3 => batch.insert(at, old),
            3..5 => batch.insert(at, batch[other].clone()),
            5..8 => batch.swap(at, other),
            8..10 => self.delayed.push(batch.remove(at)),
            10..13 => drop(batch.splice(at..at, self.delayed.drain(..))),
            13 => batch[at].id = old.id,
            14 => batch[at].id = batch[other].id.clone(),
            15 => batch[at].position = old.position,
            16 => batch[at].context = old.context,
            17 => batch[at].context = None,
            18 => batch[at].payload = Some("changed".to_owned()),
            19..23 => {
                let context = batch[other].context.clone();
                batch.insert(at, Message { context, ..old });
            }
            _ => invalidate(rng, &mut batch[at]),
        }
    }
}

fn invalidate(rng: &mut Rng, message: &mut Message) {
    match rng.u8(..8) {
        0 => message.id.clear(),
        1 => message.id = "x".repeat(1025),
        2 => message.context = Some(String::new()),
        3 => message.context = Some("x".repeat(1025)),
        4 => message.position = Some(0),
        5 => message.position = None,
        6 => (message.kind, message.label) = ("c1", Some("c1")),
        _ => (message.kind, message.label) = ("undeclared", Some("undeclared")),
    }
}
