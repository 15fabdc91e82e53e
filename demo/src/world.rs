//! The world around the service: the messages, a broker that delivers them twice and in any order, a
//! bank that does not always answer, and an auditor.

use std::collections::{HashMap, HashSet};

use anyhow::Context;
use fastrand::Rng;
use sequential_inbox_client::{HandlerError, Message};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio_postgres::Client;

use crate::{
    arrival,
    files::{self, Conditions, Event},
};

/// The broker has one partition for each consumer.
const PARTITIONS: usize = 4;

const TABLES: &str = "
    CREATE EXTENSION sequential_inbox;
    CREATE TABLE ledger (
        entry bigint GENERATED ALWAYS AS IDENTITY,
        order_id text, message_type text, message_id text)";

const DECLARATION: &str = r#"[
    {"type": "order.placed"},
    {"type": "order.paid",      "releaseCondition": {"predecessor": "order.placed"}},
    {"type": "order.shipped",   "releaseCondition": {"predecessor": "order.paid"}},
    {"type": "order.delivered", "releaseCondition": {"predecessor": "order.shipped"}}]"#;

const DECLARE: &str = "SELECT inbox_declare_sequence('orders', '30 days', $1::text::jsonb)";

/// Where the messages come from.
pub(crate) enum Source {
    /// Four steps of each order. The broker delivers them in any order.
    Orders,
    /// Four updates of each order. The broker keeps their order.
    Updates,
    /// A declaration, and the messages of a file.
    Files(String, Vec<Event>),
}

/// All messages, and the release conditions of their types.
pub(crate) struct Stream {
    pub(crate) messages: Vec<Message<'static>>,
    conditions: Conditions,
    /// Whether the broker keeps the order of the messages.
    is_ordered: bool,
}

impl Stream {
    /// Creates the tables, declares the sequence and makes the messages.
    pub(crate) async fn load(client: &mut Client, source: Source) -> anyhow::Result<Self> {
        client.batch_execute(TABLES).await?;
        let is_ordered = matches!(source, Source::Updates);
        let declaration = match &source {
            Source::Files(declaration, _) => declaration.as_str(),
            _ => DECLARATION,
        };
        if is_ordered {
            let declare = "SELECT inbox_declare_sequence('orders', ordering => 'arrival')";
            client.batch_execute(declare).await?;
        } else {
            let declared = client.execute(DECLARE, &[&declaration]).await;
            declared.context("the inbox refuses the declaration")?;
        }
        let conditions = files::conditions(declaration)?;
        let messages = match source {
            Source::Orders => steps(|step| format!("order.{step}")),
            Source::Updates => steps(|_| "orders".to_owned()),
            Source::Files(_, mut events) => {
                arrival::report(client, &mut events).await?;
                let mut seen = HashSet::new();
                let messages = events.into_iter().map(|event| event.message);
                messages.filter(|it| seen.insert(key(it))).collect()
            }
        };
        Ok(Self {
            messages,
            conditions,
            is_ordered,
        })
    }

    fn condition(&self, message_type: &str) -> &Value {
        self.conditions.get(message_type).unwrap_or(&Value::Null)
    }

    /// Returns everything that is wrong with the ledger, in words.
    pub(crate) async fn violations(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        let mut violations = Vec::new();
        let mut seen = HashSet::new();
        let mut seen_types: HashMap<String, HashSet<String>> = HashMap::new();
        let mut last_ids = HashMap::new();
        let ledger = "SELECT order_id, message_type, message_id FROM ledger ORDER BY entry";
        for row in client.query(ledger, &[]).await? {
            let [order, message_type, id]: [String; 3] = [0, 1, 2].map(|it| row.get(it));
            let earlier = seen_types.entry(order.clone()).or_default();
            let is_early = if self.is_ordered {
                let last = last_ids.insert(order, id.clone());
                last.is_some_and(|last| last > id)
            } else {
                !holds(self.condition(&message_type), earlier)
            };
            if is_early {
                violations.push(format!("{id} took effect before its predecessor"));
            }
            earlier.insert(message_type.clone());
            if !seen.insert((message_type, id.clone())) {
                violations.push(format!("{id} took effect twice"));
            }
        }

        let waiting = "SELECT message_type, idempotence_id FROM inbox_messages";
        let waiting = client.query(waiting, &[]).await?;
        let waiting: HashSet<_> = waiting.iter().map(|it| (it.get(0), it.get(1))).collect();
        for message in &self.messages {
            let key = key(message);
            let earlier = message.context.as_deref().and_then(|it| seen_types.get(it));
            let is_its_turn = holds(self.condition(&key.0), earlier.unwrap_or(&HashSet::new()));
            if !seen.contains(&key) && (is_its_turn || !waiting.contains(&key)) {
                violations.push(format!("{} was lost", message.id));
            }
        }
        let check = "SELECT idempotence_id || ': ' || problem FROM inbox_check()";
        violations.extend(client.query_scalar::<String, _>(check, &[]).await?);
        Ok(violations)
    }
}

/// Makes four messages for each of 300 orders, with ids that grow.
fn steps(message_type: fn(&str) -> String) -> Vec<Message<'static>> {
    let steps = ["placed", "paid", "shipped", "delivered"];
    let messages = steps.iter().enumerate().flat_map(|(number, step)| {
        (1..=300).map(move |order| {
            let order = format!("order-{order}");
            Message::new(message_type(step), format!("{order}-{number}"), b"{}").context(order)
        })
    });
    messages.collect()
}

/// Returns what identifies a message. Ids can repeat across types.
fn key(message: &Message<'_>) -> (String, String) {
    (message.message_type.to_string(), message.id.to_string())
}

/// Returns whether a release condition holds after these message types.
fn holds(condition: &Value, earlier: &HashSet<String>) -> bool {
    let parts = |name: &str| condition[name].as_array();
    if let Some(all) = parts("and") {
        all.iter().all(|part| holds(part, earlier))
    } else if let Some(any) = parts("or") {
        any.iter().any(|part| holds(part, earlier))
    } else {
        condition.is_null() || earlier.contains(&text(&condition["predecessor"]))
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// The figures of the report.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) deliveries: usize,
    pub(crate) not_taken: usize,
    pub(crate) failures: usize,
    pub(crate) kills: usize,
}

pub(crate) struct Broker {
    /// The next message of each partition is at its end.
    partitions: Mutex<Vec<Vec<Message<'static>>>>,
    /// Messages for which the bank does not answer the first time.
    unlucky: Mutex<HashSet<String>>,
    pub(crate) tally: Mutex<Tally>,
}

impl Broker {
    /// Delivers about every fifth message twice. Every tenth one fails at first.
    pub(crate) fn new(stream: &Stream, mut random: Rng) -> Self {
        let messages = &stream.messages;
        let unlucky = messages.iter().filter(|_| random.u8(..10) == 0);
        let unlucky = unlucky.map(|message| message.id.to_string()).collect();
        let mut partitions = vec![Vec::new(); PARTITIONS];
        if stream.is_ordered {
            for message in messages {
                let key = message.context.iter().flat_map(|context| context.bytes());
                let partition = &mut partitions[key.map(usize::from).sum::<usize>() % PARTITIONS];
                partition.push(message.clone());
                // The consumer has lost the partition, which begins again at an older message.
                if random.u8(..50) == 0 {
                    partition.extend_from_within(partition.len().saturating_sub(10)..);
                }
            }
            partitions
                .iter_mut()
                .for_each(|partition| partition.reverse());
        } else {
            for message in messages {
                let deliveries = if random.u8(..5) == 0 { 2 } else { 1 };
                for _ in 0..deliveries {
                    partitions[random.usize(..PARTITIONS)].push(message.clone());
                }
            }
            partitions
                .iter_mut()
                .for_each(|partition| random.shuffle(partition));
        }
        Self {
            partitions: Mutex::new(partitions),
            unlucky: Mutex::new(unlucky),
            tally: Mutex::default(),
        }
    }

    pub(crate) async fn deliver(&self, partition: usize) -> Option<Message<'static>> {
        let message = self.partitions.lock().await[partition].pop()?;
        self.tally.lock().await.deliveries += 1;
        Some(message)
    }

    pub(crate) async fn deliver_again(&self, partition: usize, message: Message<'static>) {
        self.partitions.lock().await[partition].push(message);
    }

    pub(crate) async fn call_bank(&self, message_id: &str) -> Result<(), HandlerError> {
        if self.unlucky.lock().await.remove(message_id) {
            self.tally.lock().await.failures += 1;
            return Err("the bank does not answer".into());
        }
        Ok(())
    }
}
