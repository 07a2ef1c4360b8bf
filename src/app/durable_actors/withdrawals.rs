//! Lets a caller take back a call that still waits for its actor, so that it ends with a known outcome.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use tokio::sync::oneshot;

use crate::{app::key_actors::CallId, key::Key};

type Waiting = BTreeMap<(Key, CallId), oneshot::Sender<()>>;

/// The calls to one type that have had to wait. Dropping a sender withdraws its call.
#[derive(Default)]
pub(super) struct Withdrawals(Mutex<Waiting>);

/// A guard. The call can be withdrawn until it is dropped.
struct Listed<'a>(&'a Withdrawals, (Key, CallId));

impl Withdrawals {
    /// Ends a call that still waits. It has no effect on one that has started, or has not arrived yet.
    pub(super) fn withdraw(&self, key: Key, id: CallId) {
        self.waiting().remove(&(key, id));
    }

    pub(super) async fn until_withdrawn(&self, key: &Key, id: CallId) {
        let (sender, withdrawn) = oneshot::channel();
        let listed = Listed(self, (key.clone(), id));
        self.waiting().insert(listed.1.clone(), sender);
        let _ = withdrawn.await;
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.waiting().remove(&self.1);
    }
}
