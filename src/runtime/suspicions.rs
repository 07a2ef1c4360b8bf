//! Passes the keys whose origins are suspected from the requests that notice it to the task that tells the other members.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};

use crate::key::Key;

/// Suspicions that wait for their turn. Each origin has at most one.
const QUEUED_MAX: usize = 64;
/// Concurrent probes that suspicions cause. Further ones are left out.
const PROBES_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct Suspicions {
    sender: mpsc::Sender<Key>,
    receiver: Mutex<mpsc::Receiver<Key>>,
    probes: Arc<Semaphore>,
}

impl Default for Suspicions {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        Self { sender, receiver: receiver.into(), probes: Semaphore::new(PROBES_MAX).into() }
    }
}

impl Suspicions {
    pub(super) fn push(&self, key: Key) {
        let _ = self.sender.try_send(key);
    }

    /// Waits for the next key. Cancel safe.
    pub(crate) async fn next(&self) -> Key {
        self.receiver.lock().await.recv().await.expect("the sender lives as long as the receiver")
    }

    pub(super) fn try_acquire_probe(&self) -> Option<OwnedSemaphorePermit> {
        self.probes.clone().try_acquire_owned().ok()
    }
}
