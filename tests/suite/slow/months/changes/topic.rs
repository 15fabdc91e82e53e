//! A producer of orders, and the events that it has sent.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
};

/// The types of an order's events, each with the type that it must follow.
pub type Flow = &'static [(&'static str, Option<&'static str>)];

const PLACED: (&str, Option<&str>) = ("order.placed", None);
const PAID: (&str, Option<&str>) = ("order.paid", Some("order.placed"));
const PACKED: (&str, Option<&str>) = ("order.packed", Some("order.paid"));
const SHIPPED: (&str, Option<&str>) = ("order.shipped", Some("order.paid"));

const WITHOUT_PACKING: Flow = &[PLACED, PAID, SHIPPED];
pub const WITH_PACKING: Flow = &[PLACED, PAID, PACKED, SHIPPED];
pub const PACKING_BEFORE_SHIPPING: Flow = &[
    PLACED,
    PAID,
    PACKED,
    ("order.shipped", Some("order.packed")),
];

/// What happens to an order. Each round begins one of each kind.
#[derive(Clone, Copy, PartialEq)]
pub enum Fate {
    /// The old process gets each event, and the new one its duplicate. Where the consumer promises to sort them, the
    /// events are sent in reverse.
    OldFirst,
    /// The new process gets each event, and the old one its duplicate. The first attempt of `order.paid` fails.
    NewFirst,
    /// Only the old process gets the first event, and the others come after the change.
    Dormant,
}

/// The order that the consumer promises.
#[derive(Clone, Copy, PartialEq)]
pub enum Promise {
    Unordered,
    AsSent,
    Sorted,
}

pub struct Event {
    pub order: String,
    pub kind: &'static str,
    pub position: i64,
    pub fate: Fate,
    pub sent_at: i64,
    /// The id of the event that must run before it.
    pub follows: Option<String>,
}

impl Event {
    pub fn id(&self) -> String {
        format!("{}/{}", self.order, self.kind)
    }
}

pub struct Topic {
    /// Applies to the orders that begin from now on.
    pub flow: Flow,
    /// Applies to the events that are sent from now on.
    pub promise: Promise,
    pub sent: Vec<Event>,
    unsent: Vec<VecDeque<Event>>,
}

impl Topic {
    pub fn new() -> Self {
        Self {
            flow: WITHOUT_PACKING,
            promise: Promise::Unordered,
            sent: Vec::new(),
            unsent: Vec::new(),
        }
    }

    /// Begins new orders, and sends the next event of each order that is not dormant.
    pub fn send_round(&mut self, clock: &AtomicI64) {
        for fate in [Fate::OldFirst, Fate::NewFirst, Fate::Dormant] {
            self.begin_order(fate);
        }
        let is_due = |it: &mut Event| it.fate != Fate::Dormant || it.position == 1;
        let events = self
            .unsent
            .iter_mut()
            .filter_map(|it| it.pop_front_if(is_due))
            .collect();
        self.send(events, clock);
    }

    pub fn send_rest(&mut self, clock: &AtomicI64) {
        let events = self.unsent.iter_mut().flat_map(|it| it.drain(..)).collect();
        self.send(events, clock);
    }

    /// Sends the last event of each dormant order, ahead of its predecessor.
    pub fn send_early(&mut self, clock: &AtomicI64) {
        let is_dormant = |it: &mut Event| it.fate == Fate::Dormant;
        let events = self
            .unsent
            .iter_mut()
            .filter_map(|it| it.pop_back_if(is_dormant))
            .collect();
        self.send(events, clock);
    }

    fn begin_order(&mut self, fate: Fate) {
        let order = self.unsent.len();
        let events = self
            .flow
            .iter()
            .zip(1..)
            .map(|(&(kind, predecessor), position)| Event {
                order: order.to_string(),
                kind,
                position,
                fate,
                sent_at: 0,
                follows: predecessor.map(|it| format!("{order}/{it}")),
            });
        let mut events = Vec::from_iter(events);
        if fate == Fate::OldFirst && self.promise == Promise::Sorted {
            events.reverse();
        }
        self.unsent.push(events.into());
    }

    fn send(&mut self, events: Vec<Event>, clock: &AtomicI64) {
        for mut event in events {
            event.sent_at = clock.fetch_add(1, Relaxed);
            if self.promise == Promise::Unordered {
                event.follows = None;
            }
            self.sent.push(event);
        }
    }
}
