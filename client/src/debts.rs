//! Stored messages that this process has leased, but could neither finish nor give back (W30).
//!
//! If their leases expired, that would look like a crash, and each would become a suspect.

use std::{
    collections::{HashSet, VecDeque},
    sync::Mutex,
};

use crate::{leased::Leased, lock::lock, message::RecordNumber, session::Session};

/// No more interrupted messages are remembered. Others may have finished them since.
const CAPACITY: usize = 20_000;

#[derive(Debug)]
pub(crate) enum Debt {
    /// Its transaction may still be open on the server, and hold the messages after it.
    End(Session),
    GiveBack(Box<Leased>),
}

/// Nothing is polled until the debts are paid, so they cannot pile up.
#[derive(Debug, Default)]
pub(crate) struct Debts {
    unpaid: Mutex<VecDeque<Debt>>,
    /// The messages whose last attempt has met an outage.
    interrupted: Mutex<HashSet<Option<RecordNumber>>>,
}

impl Debts {
    pub(crate) fn end(&self, session: Session) {
        if session.transaction.is_some() {
            lock(&self.unpaid).push_front(Debt::End(session));
        }
    }

    pub(crate) fn give_back(&self, mut messages: Vec<Leased>) {
        messages.dedup_by(|later, head| later.has_context_of(head));
        let debts = messages.into_iter().map(|it| Debt::GiveBack(Box::new(it)));
        lock(&self.unpaid).extend(debts);
    }

    /// A message that is interrupted twice in a row may be the cause, so it is left to its lease.
    pub(crate) fn interrupt(&self, mut messages: Vec<Leased>) {
        let mut interrupted = lock(&self.interrupted);
        if interrupted.len() >= CAPACITY {
            interrupted.clear();
        }
        messages.retain(|it| interrupted.insert(it.message.record));
        self.give_back(messages);
    }

    pub(crate) fn was_interrupted(&self, leased: &Leased) -> bool {
        lock(&self.interrupted).contains(&leased.message.record)
    }

    pub(crate) fn finish(&self, leased: &Leased) {
        lock(&self.interrupted).remove(&leased.message.record);
    }

    pub(crate) fn are_paid(&self) -> bool {
        lock(&self.unpaid).is_empty()
    }

    pub(crate) fn take(&self) -> Option<Debt> {
        lock(&self.unpaid).pop_front()
    }

    pub(crate) fn put_back(&self, debt: Debt) {
        lock(&self.unpaid).push_front(debt);
    }
}
