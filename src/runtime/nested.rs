//! Lets an update wait for another key, as a loader does that builds its value from other values.
//!
//! The update lends its slot while it waits, or a pool full of such updates would deadlock. Its request carries the keys that
//! depend on it, and is sent again when there are more. So each key of a cycle soon finds itself among them, also across nodes
//! (edge chasing; Chandy, Misra and Haas, 1983).

use std::{collections::BTreeSet, future::pending, sync::Arc};

use tokio::sync::{oneshot, watch};

use super::{lookup::Lookup, mailbox::Mailbox, ports::updater::Request};
use crate::key::Key;

tokio::task_local! {
    static CURRENT: Enclosing;
}

/// The update that a task belongs to.
#[derive(Clone)]
pub(crate) struct Enclosing {
    key: Key,
    lookup: Arc<Lookup>,
    updater: Mailbox<Request>,
    dependents: watch::Receiver<BTreeSet<Key>>,
}

/// The keys whose updates wait for the current task. Outside of an update, there are none.
pub(crate) struct Dependents(Option<watch::Receiver<BTreeSet<Key>>>);

impl Enclosing {
    pub(crate) fn new(
        key: Key,
        lookup: &Arc<Lookup>,
        updater: &Mailbox<Request>,
        dependents: watch::Receiver<BTreeSet<Key>>,
    ) -> Self {
        Self { key, lookup: lookup.clone(), updater: updater.clone(), dependents }
    }

    /// Runs a provider's update.
    pub(crate) fn scope<F: Future>(self, update: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, update)
    }
}

/// Runs `wait`, during which the enclosing update, if any, holds no slot.
pub(crate) async fn without_slot<T>(wait: impl Future<Output = T>) -> T {
    let Ok(Enclosing { key, updater, .. }) = CURRENT.try_with(Clone::clone) else { return wait.await };
    let (reply, resumed) = oneshot::channel();
    let _ = updater.send(Request::Lend { key: key.clone() });
    let loan = Loan { updater, reclaim: Some(Request::Reclaim { key, reply }) };
    let result = wait.await;
    drop(loan);
    let _ = resumed.await;
    result
}

/// Reclaims the slot, also if the wait is cancelled.
struct Loan {
    updater: Mailbox<Request>,
    reclaim: Option<Request>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some(reclaim) = self.reclaim.take() {
            let _ = self.updater.send(reclaim);
        }
    }
}

impl Dependents {
    /// Returns the dependents within the cluster of `lookup`. A key of another cluster is a different key.
    pub(crate) fn of_task(lookup: &Lookup) -> Self {
        let within = |update: &Enclosing| {
            let own = update.lookup.view.load();
            let other = lookup.view.load();
            (own.member(own.me())?.address == other.member(own.me())?.address).then(|| update.dependents.clone())
        };
        Self(CURRENT.try_with(within).ok().flatten())
    }

    pub(crate) fn keys(&mut self) -> BTreeSet<Key> {
        self.0.as_mut().map(|keys| keys.borrow_and_update().clone()).unwrap_or_default()
    }

    /// Completes when there are more than [`Self::keys`] last returned.
    pub(crate) async fn changed(&mut self) {
        if let Some(keys) = &mut self.0
            && keys.changed().await.is_ok()
        {
            return;
        }
        pending().await
    }
}
