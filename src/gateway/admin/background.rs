//! Updates that no client waits for, such as those after a webhook. Each key has at most one running and one queued
//! update: a request that arrives during an update may report a change that the update has missed. A forge sends each
//! webhook once, so transient failures are retried.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tracing::{info, warn};

use crate::{client::Client, key::Key, operations::update::UpdatedReplica, route_error::RouteError};

/// The delays before retries. A longer `Retry-After` of the origin takes precedence.
const RETRY_BACKOFF: [Duration; 4] =
    [Duration::from_secs(2), Duration::from_secs(10), Duration::from_secs(60), Duration::from_secs(300)];
/// The limit on keys that are being updated or await a retry.
const KEYS_MAX: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Background {
    permits: Arc<Semaphore>,
    running: Arc<Running>,
}

/// The keys that are being updated or await a retry, each with a flag for a queued update.
#[derive(Debug, Default)]
struct Running {
    keys: Mutex<BTreeMap<Key, bool>>,
    /// Notified when a flag is set.
    again: Notify,
}

impl Background {
    pub(crate) fn new(concurrency: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(concurrency)), running: Arc::default() }
    }

    /// Takes a permit for an update, if one is free.
    pub(crate) fn permit(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Updates `key` in a background task. Returns false if a limit is reached.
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
        let client = client.clone();
        let permits = self.permits.clone();
        tokio::spawn(async move {
            let mut permit = Some(permit);
            loop {
                let mut backoff = RETRY_BACKOFF.into_iter();
                while let Some(delay) = update(&client, &guard.key, backoff.next()).await {
                    // Free the permit during the backoff.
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

/// Unregisters the key if its update panics.
struct KeyGuard {
    running: Arc<Running>,
    key: Key,
}

impl KeyGuard {
    /// Takes the queued update. If there is none, unregisters the key and returns false.
    fn take_rerun(&self) -> bool {
        let mut keys = self.running.keys();
        let again = keys.get_mut(&self.key).is_some_and(std::mem::take);
        if !again {
            keys.remove(&self.key);
        }
        again
    }

    /// Waits for `delay`, or until a new request arrives. Returns whether one did; the next attempt covers it.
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

/// Makes one attempt. Returns the backoff, at least `delay`, if it should be retried.
async fn update(client: &Client, key: &Key, delay: Option<Duration>) -> Option<Duration> {
    match client.update(key).await {
        Ok(replicas) => {
            for UpdatedReplica { node, error } in replicas {
                if let Some(error) = &error {
                    warn!(%key, %node, %error, "failed to update a replica");
                }
            }
            None
        }
        Err(error) => {
            let delay = match &error {
                RouteError::Failed { retry_after, .. } => delay.map(|delay| delay.max(*retry_after)),
                _ => None,
            };
            match delay {
                Some(delay) => info!(%key, %error, ?delay, "update failed; will retry"),
                None => warn!(%key, %error, "update failed"),
            }
            delay
        }
    }
}
