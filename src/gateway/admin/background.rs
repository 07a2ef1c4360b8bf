//! Updates that no client waits for, for instance after a webhook. At most one update runs for each
//! key, and at most one more follows, however many requests come: a request during an update may be
//! about a change that the update has missed. Who pushes does so once, so a failure that may pass is not the end of it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tracing::{info, warn};

use crate::{client::Client, key::Key, operations::update::UpdatedReplica, route_error::RouteError};

/// After a failure that may pass, an update is tried again after these times, or later if the origin says so.
const RETRY_BACKOFF: [Duration; 4] =
    [Duration::from_secs(2), Duration::from_secs(10), Duration::from_secs(60), Duration::from_secs(300)];
/// Keys that are updated or are to be tried again; beyond that, requests are refused.
const KEYS_MAX: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Background {
    permits: Arc<Semaphore>,
    running: Arc<Running>,
}

/// The keys whose update runs or is to be tried again, and whether another request has come since it began.
#[derive(Debug, Default)]
struct Running {
    keys: Mutex<BTreeMap<Key, bool>>,
    /// Another request has come for one of them.
    again: Notify,
}

impl Background {
    /// Limits how many run at once.
    pub(crate) fn new(concurrency: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(concurrency)), running: Arc::default() }
    }

    /// A place for an update, if there is one.
    pub(crate) fn permit(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Updates `key` in a task of its own; false if there is no place.
    pub(crate) fn update(&self, client: &Client, key: &Key) -> bool {
        let mut keys = self.running.keys();
        if let Some(again) = keys.get_mut(key) {
            *again = true;
            self.running.again.notify_waiters();
            return true;
        }
        let Some(permit) = self.permit().filter(|_| keys.len() < KEYS_MAX) else { return false };
        keys.insert(key.clone(), false);
        let guard = KeyGuard { running: self.running.clone(), key: key.clone() };
        let (client, permits) = (client.clone(), self.permits.clone());
        tokio::spawn(async move {
            let mut permit = Some(permit);
            loop {
                let mut backoff = RETRY_BACKOFF.into_iter();
                while let Some(delay) = update(&client, &guard.key, backoff.next()).await {
                    // Others have their turn meanwhile.
                    drop(permit.take());
                    if guard.delay(delay).await {
                        backoff = RETRY_BACKOFF.into_iter();
                    }
                    permit = permits.clone().acquire_owned().await.ok();
                }
                if !guard.take_rerun() {
                    break;
                }
            }
            drop(permit);
        });
        true
    }
}

impl Running {
    fn keys(&self) -> MutexGuard<'_, BTreeMap<Key, bool>> {
        self.keys.lock().expect("no panic under this lock")
    }
}

/// Removes the key from the running ones, also if the update panics.
struct KeyGuard {
    running: Arc<Running>,
    key: Key,
}

impl KeyGuard {
    /// Whether another request came since it began. If not, the next request starts a new update.
    fn take_rerun(&self) -> bool {
        let mut keys = self.running.keys();
        let again = keys.get_mut(&self.key).is_some_and(std::mem::take);
        if !again {
            keys.remove(&self.key);
        }
        again
    }

    /// Waits for `delay`, or until another request comes, which the next try answers as well. Returns whether one came.
    async fn delay(&self, delay: Duration) -> bool {
        let over = tokio::time::sleep(delay);
        tokio::pin!(over);
        loop {
            let again = self.running.again.notified();
            if self.running.keys().get_mut(&self.key).is_some_and(std::mem::take) {
                return true;
            }
            tokio::select! {
                () = &mut over => return false,
                () = again => {}
            }
        }
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.running.keys().remove(&self.key);
        }
    }
}

/// Updates the key once. Returns the time after which it is to be tried again, if it is: `delay` at least.
async fn update(client: &Client, key: &Key, delay: Option<Duration>) -> Option<Duration> {
    match client.update(key).await {
        Ok(replicas) => {
            for UpdatedReplica { node, error } in replicas {
                error.iter().for_each(|error| warn!(%key, %node, %error, "replica not updated"));
            }
            None
        }
        Err(error) => {
            let delay = match &error {
                RouteError::Failed { retry_after, .. } => delay.map(|delay| delay.max(*retry_after)),
                _ => None,
            };
            match delay {
                Some(delay) => info!(%key, %error, ?delay, "update failed; it is tried again"),
                None => warn!(%key, %error, "update failed"),
            }
            delay
        }
    }
}
