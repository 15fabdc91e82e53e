//! Takes the steps of a change with traffic between them, and judges the bookings.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::runtime::Runtime;

use super::{
    page::block,
    service::{BOOKING, Feature, Process, World},
    topic::{Fate, Flow, Promise, Topic},
};
use crate::{
    editions::Edition,
    session::{Session, server},
};

pub type Step = fn(&mut Shop) -> &mut Shop;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Doubled,
    Lost,
    Stranded,
    OutOfOrder,
    WronglyBooked,
}

/// Returns the ids of the events that each fault has hit.
pub fn faults_of(steps: &[Step], edition: Edition) -> BTreeMap<Fault, Vec<String>> {
    let shop = &mut Shop::open(edition);
    for step in steps {
        step(shop).traffic();
    }
    shop.finish_orders().rewind(0).consume();
    shop.runtime.block_on(shop.pool.close());
    shop.judge()
}

pub struct Shop {
    pub session: Session,
    topic: Topic,
    /// How many events of the topic are acknowledged.
    offset: usize,
    /// The oldest comes first.
    processes: Vec<Process>,
    world: Arc<World>,
    pool: PgPool,
    runtime: Runtime,
}

impl Shop {
    fn open(edition: Edition) -> Self {
        let session = edition.session(&[BOOKING, block("deduplicated with this table")]);
        let runtime = Runtime::new().unwrap();
        let url = server().url_of(session.database.name());
        let pool = runtime
            .block_on(PgPoolOptions::new().max_connections(1).connect(&url))
            .unwrap();
        Self {
            session,
            topic: Topic::new(),
            offset: 0,
            processes: Vec::new(),
            world: Arc::default(),
            pool,
            runtime,
        }
    }

    pub fn sql(&mut self, sql: &str) -> &mut Self {
        self.session.run(sql);
        self
    }

    pub fn now(&self) -> i64 {
        self.world.clock.load(Relaxed)
    }

    /// Starts a version. It runs beside the previous one for two rounds, and then replaces it.
    pub fn deploy(&mut self, features: &[Feature]) -> &mut Self {
        let process = Process::start(features, self.pool.clone(), self.world.clone());
        self.processes.push(process);
        self.traffic();
        if self.processes.len() > 1 {
            self.traffic();
            self.processes.remove(0);
        }
        self
    }

    pub fn stop(&mut self) -> &mut Self {
        self.processes.clear();
        self
    }

    pub fn promise(&mut self, promise: Promise) -> &mut Self {
        self.topic.promise = promise;
        self
    }

    pub fn produce(&mut self, flow: Flow) -> &mut Self {
        self.topic.flow = flow;
        self
    }

    pub fn rewind(&mut self, time: i64) -> &mut Self {
        self.offset = self.topic.sent.partition_point(|it| it.sent_at < time);
        self
    }

    /// Runs the retries, and what waits for them. Dead letters stay, because no change should cause one.
    pub fn drain(&mut self) -> &mut Self {
        self.sql(
            "UPDATE sequenced_message SET next_attempt_at = now() WHERE next_attempt_at > now()",
        );
        self.consume()
    }

    /// Stores early events, which the old system has acknowledged and held back.
    pub fn put_waiting_events(&mut self) -> &mut Self {
        self.topic.promise = Promise::Sorted;
        self.topic.send_early(&self.world.clock);
        for event in &self.topic.sent[self.offset..] {
            self.session.put(&format!(
                "'order', '{}', '{}', '{}', '{}', {}",
                event.id(),
                event.order,
                event.sent_at,
                event.kind,
                event.position
            ));
        }
        self.offset = self.topic.sent.len();
        self
    }

    pub fn finish_orders(&mut self) -> &mut Self {
        self.topic.send_rest(&self.world.clock);
        self.consume().drain()
    }

    /// While no process runs, this builds up a lag.
    fn traffic(&mut self) {
        self.topic.send_round(&self.world.clock);
        self.consume();
    }

    fn consume(&mut self) -> &mut Self {
        let (Some(old), Some(new)) = (self.processes.first(), self.processes.last()) else {
            return self;
        };
        self.runtime.block_on(async {
            for event in &self.topic.sent[self.offset..] {
                let (first, second) = if event.fate == Fate::NewFirst {
                    (new, old)
                } else {
                    (old, new)
                };
                let fails = event.fate == Fate::NewFirst
                    && event.kind == "order.paid"
                    && first.has_client();
                self.world.handlers_fail.store(fails, Relaxed);
                first.receive(event).await;
                self.world.handlers_fail.store(false, Relaxed);
                if self.processes.len() > 1 && event.fate != Fate::Dormant {
                    second.receive(event).await;
                }
            }
            for process in self.processes.iter().filter(|it| it.has_client()) {
                process.work().await;
            }
        });
        self.offset = self.topic.sent.len();
        self
    }

    fn judge(&mut self) -> BTreeMap<Fault, Vec<String>> {
        let booked = self.session.rows("SELECT id FROM booking ORDER BY n");
        let wrong = self.session.rows("SELECT id FROM booking WHERE is_wrong");
        let stored = self
            .session
            .rows("SELECT idempotence_id FROM inbox_messages");
        let mut faults = BTreeMap::from([
            (Fault::Stranded, stored.clone()),
            (Fault::WronglyBooked, wrong),
        ]);
        for event in &self.topic.sent {
            let id = event.id();
            let lacks_predecessor = |earlier: &[String]| {
                event
                    .follows
                    .as_ref()
                    .is_some_and(|it| !earlier.contains(it))
            };
            let fault = match booked.iter().position(|it| *it == id) {
                None if !stored.contains(&id) => Fault::Lost,
                Some(place) if booked[place + 1..].contains(&id) => Fault::Doubled,
                Some(place) if lacks_predecessor(&booked[..place]) => Fault::OutOfOrder,
                _ => continue,
            };
            faults.entry(fault).or_default().push(id);
        }
        faults.retain(|_, ids| !ids.is_empty());
        faults
    }
}
