//! Single commits without their history, from which files are served while there is no mirror.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::activity::lock;
use crate::{
    key::Key,
    provider::UpdateError,
    providers::{git::protocol::object::ObjectId, key_store::StagingDir},
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

const SNAPSHOTS_MAX: usize = 16;
const LIFETIME: Duration = Duration::from_secs(600);

/// A shallow repository, which is deleted after its last use.
pub(crate) type Snapshot = Arc<StagingDir>;
type Subject = (Key, ObjectId);

pub(crate) struct Snapshots {
    held: Arc<Mutex<TtlMap<Subject, Held, Instant>>>,
    fetches: SingleFlight<Subject, Result<Snapshot, UpdateError>>,
}

struct Held {
    snapshot: Snapshot,
    _expiry: AbortOnDropHandle<()>,
}

impl Default for Snapshots {
    fn default() -> Self {
        Self { held: Arc::new(TtlMap::new(SNAPSHOTS_MAX).into()), fetches: SingleFlight::default() }
    }
}

impl Snapshots {
    /// Returns the snapshot of a commit, and runs `fetch` if there is none. Cancel safe.
    pub(crate) async fn get(
        &self,
        key: &Key,
        commit: ObjectId,
        fetch: impl Future<Output = Result<Snapshot, UpdateError>>,
    ) -> Result<Snapshot, UpdateError> {
        let subject = (key.clone(), commit);
        let fetch = async {
            if let Some(held) = lock(&self.held).get(&subject, Instant::now()) {
                return Ok(held.snapshot.clone());
            }
            let snapshot = fetch.await?;
            self.keep(subject.clone(), snapshot.clone());
            Ok(snapshot)
        };
        self.fetches.join_running(&subject, Box::pin(fetch)).await
    }

    fn keep(&self, subject: Subject, snapshot: Snapshot) {
        let held = Arc::downgrade(&self.held);
        let expired = subject.clone();
        let expiry = tokio::spawn(async move {
            tokio::time::sleep(LIFETIME).await;
            if let Some(held) = held.upgrade() {
                lock(&held).remove(&expired);
            }
        });
        lock(&self.held).insert(
            subject,
            Held { snapshot, _expiry: AbortOnDropHandle::new(expiry) },
            Instant::now(),
            LIFETIME,
        );
    }

    pub(super) fn forget(&self, key: &Key) {
        let mut held = lock(&self.held);
        for subject in Vec::from_iter(held.keys().filter(|(of, _)| of == key).cloned()) {
            held.remove(&subject);
        }
    }
}
