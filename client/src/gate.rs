//! One suspect at a time in a process, across all its consumers (W20).
//!
//! A crash counts against a suspect from the moment when it is polled. Polls therefore pass a gate,
//! which the poll of a suspect closes. The suspect starts when the other polls have ended, and have
//! given their own suspects back.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::{
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    time,
};

use crate::{deadline::DEADLINE, lock::lock};

/// Polls read, and a suspect writes. The lock is fair, so all who have waited for one suspect poll
/// before the next one starts.
static POLLS: RwLock<()> = RwLock::const_new(());
static IS_CLOSED: AtomicBool = AtomicBool::new(false);

/// Waits until the gate is open. The poll counts as in flight until the result is dropped.
pub(crate) async fn enter() -> RwLockReadGuard<'static, ()> {
    POLLS.read().await
}

/// The right to run a suspect.
pub(crate) struct Closed(());

impl Closed {
    /// Returns `None` if there is another suspect.
    pub(crate) fn try_new() -> Option<Self> {
        (!IS_CLOSED.swap(true, SeqCst)).then(|| Self(()))
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        IS_CLOSED.store(false, SeqCst);
    }
}

type Guards = (Closed, Option<RwLockWriteGuard<'static, ()>>);

/// The first of its clones that is dropped opens the gate.
#[derive(Clone)]
struct Opener(Arc<Mutex<Option<Guards>>>);

impl Drop for Opener {
    fn drop(&mut self) {
        lock(&self.0).take();
    }
}

/// Handles polled messages. For a suspect, it keeps the gate closed meanwhile, but for at most one
/// lease, or a handler that hangs would stop the whole process.
pub(crate) async fn alone_if<T>(
    suspect: Option<Closed>,
    lease: Duration,
    handling: impl Future<Output = T>,
) -> T {
    let Some(closed) = suspect else {
        return handling.await;
    };
    // A poll only takes longer than this if a handler blocks its task.
    let exclusive = time::timeout(3 * DEADLINE, POLLS.write()).await.ok();
    let opener = Opener(Arc::new(Mutex::new(Some((closed, exclusive)))));
    let late_opener = opener.clone();
    // The suspect's handler may block this task too.
    let timer = tokio::spawn(async move {
        time::sleep(lease).await;
        drop(late_opener);
    });
    let result = handling.await;
    timer.abort();
    result
}
