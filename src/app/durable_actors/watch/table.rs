//! A host's table of polls, behind its lock.

use std::sync::{
    Mutex,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use tokio::sync::{Notify, oneshot};

use crate::{
    core::app::watches::{Answer, Answers, Watches},
    key::Key,
};

pub(in crate::app::durable_actors) type Port = oneshot::Sender<Answer>;

pub(in crate::app::durable_actors) struct WatchTable {
    watches: Mutex<Watches<Port>>,
    /// Spares the rounds of a type without watchers the lock.
    actors: AtomicUsize,
    /// Notified when the next read may be due earlier.
    pub(in crate::app::durable_actors) changed: Notify,
}

impl WatchTable {
    pub(in crate::app::durable_actors) fn new() -> Self {
        Self { watches: Mutex::new(Watches::new()), actors: AtomicUsize::new(0), changed: Notify::new() }
    }

    pub(in crate::app::durable_actors) fn actors(&self) -> usize {
        self.actors.load(SeqCst)
    }

    pub(in crate::app::durable_actors) fn streams(&self) -> u64 {
        self.access(|watches| watches.streams())
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.actors() > 0 && self.access(|watches| watches.contains(key))
    }

    /// Changes the table, and sends the answers that follow.
    pub(super) fn update(&self, change: impl FnOnce(&mut Watches<Port>) -> Answers<Port>) {
        for (port, answer) in self.access(change) {
            let _ = port.send(answer);
        }
        self.changed.notify_one();
    }

    pub(super) fn access<T>(&self, access: impl FnOnce(&mut Watches<Port>) -> T) -> T {
        let mut watches = self.watches.lock().expect("no panic under this lock");
        let result = access(&mut watches);
        self.actors.store(watches.actors(), SeqCst);
        result
    }
}
