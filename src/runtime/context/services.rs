//! What the rest of a node needs to know about the application's actors and caches.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, atomic::AtomicU64},
};

use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    core::{
        membership::{ServiceId, Services},
        services::CacheUsage,
    },
    key::Key,
    util::keyed_window::KeyedWindow,
};

/// How many of this node's requests may queue at other nodes beyond one per actor: in total, and for one actor.
const QUEUED_REQUESTS_MAX: usize = 128;
const QUEUED_PER_ACTOR_MAX: usize = 32;

/// The state that all services of one node share.
pub(crate) struct ServiceState {
    pub(crate) announced: Services,
    /// Cancelled when the services have to hand off what they hold.
    pub(crate) departing: CancellationToken,
    /// The tasks that hold something to hand off. Each limits its own duration after `departing`.
    pub(crate) holders: TaskTracker,
    /// How often the state of key actors was lost.
    pub(crate) actor_state_losses: AtomicU64,
    /// Limits the requests that queue at other nodes, by actor type and key.
    pub(crate) actor_requests: KeyedWindow<(&'static str, Key)>,
    caches: Mutex<BTreeMap<ServiceId, RunningCache>>,
}

/// A cache of any type.
pub(crate) struct RunningCache {
    /// The application's `Cache`.
    pub(crate) handle: Arc<dyn Any + Send + Sync>,
    pub(crate) usage: Box<dyn Fn() -> CacheUsage + Send>,
}

impl Default for ServiceState {
    fn default() -> Self {
        Self {
            announced: Services::default(),
            departing: CancellationToken::new(),
            holders: TaskTracker::new(),
            actor_state_losses: AtomicU64::new(0),
            caches: Mutex::default(),
            actor_requests: KeyedWindow::new(QUEUED_REQUESTS_MAX, QUEUED_PER_ACTOR_MAX),
        }
    }
}

impl ServiceState {
    pub(crate) fn caches(&self) -> MutexGuard<'_, BTreeMap<ServiceId, RunningCache>> {
        self.caches.lock().expect("no panic under this lock")
    }

    /// Waits until the services have handed off their state. Peers do not ask a departed member for it, so this
    /// precedes the goodbye.
    pub(crate) async fn hand_off(&self) {
        self.departing.cancel();
        self.holders.close();
        self.holders.wait().await;
    }
}
