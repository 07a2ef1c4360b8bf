//! Tracks clones in progress, during which clients get their listings from the origin.
//!
//! ```text
//!   update:  clone --------------------------- close --> differs from the last listing? fetch --> publish
//!   client:       ls-refs --> the origin
//! ```
//!
//! Invariant: a published mirror is at least as new as every listing that was served during its clone. So no listing is
//! served after the close, and the last one is compared with the clone. The same holds for the objects of relayed fetches.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::OnceCell;

use super::activity::lock;
use crate::{
    key::Key,
    provider::Scope,
    providers::git::{
        origin::template::Remote,
        protocol::{
            capabilities::Capabilities,
            object::{Format, ObjectId},
            references::References,
        },
    },
    util::single_flight::SingleFlight,
};

/// Clients with further scopes wait for the clone.
const SCOPES_MAX: usize = 64;
/// The same for further distinct fetches, and for their objects.
const FETCHES_MAX: usize = 4_096;
const WANTS_MAX: usize = 1_000_000;

/// The clones in progress: at most one for each updater.
#[derive(Default)]
pub(crate) struct PendingClones {
    clones: Mutex<BTreeMap<Key, Arc<PendingClone>>>,
    started: AtomicU64,
}

/// What clients may get from the origin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Serves {
    /// A partial mirror is being completed, and serves the rest.
    Listings,
    All,
}

pub(crate) struct PendingClone {
    pub(crate) remote: Remote,
    pub(crate) serves: Serves,
    /// Tells its relayed responses from those of an earlier attempt.
    pub(crate) number: u64,
    /// The origin's object format, or `None` if its references cannot be served early.
    pub(crate) format: OnceCell<Option<Format>>,
    /// What the origin advertises in each protocol version.
    pub(crate) capabilities: [OnceCell<Option<Capabilities>>; 2],
    listings: SingleFlight<Scope, Option<References>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_served: BTreeMap<Scope, References>,
    /// The scopes that could not be served. Waiting clients would otherwise list them again and again.
    refused: BTreeSet<Scope>,
    /// The hashes of the fetches that were tried, and whether the origin has accepted each.
    fetches: BTreeMap<FetchId, bool>,
    wants: usize,
    unchecked: Promised,
    is_closed: bool,
}

/// The hash of a relayed request.
pub(crate) type FetchId = [u8; 32];

/// What clients have got from the origin, and the mirror may lack.
#[derive(Default)]
pub(super) struct Promised {
    pub(super) listings: BTreeMap<Scope, References>,
    pub(super) wants: BTreeMap<FetchId, Vec<ObjectId>>,
}

impl PendingClones {
    /// Registers a clone of `remote` until the registration is closed or dropped.
    pub(super) fn register(&self, key: &Key, remote: &Remote, serves: Serves) -> Registration<'_> {
        let clone = Arc::new(PendingClone {
            remote: remote.clone(),
            serves,
            number: self.started.fetch_add(1, Ordering::Relaxed),
            format: OnceCell::new(),
            capabilities: Default::default(),
            listings: SingleFlight::default(),
            state: Mutex::default(),
        });
        lock(&self.clones).insert(key.clone(), clone.clone());
        Registration { clones: self, key: key.clone(), clone }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Arc<PendingClone>> {
        lock(&self.clones).get(key).cloned()
    }
}

impl PendingClone {
    /// Returns a listing that started after this call, or `None` if it fails or the clone ends first. A clone can take
    /// minutes, so an earlier listing could hide a push.
    pub(crate) async fn advertise(
        &self,
        scope: &Scope,
        list: impl Future<Output = Option<References>>,
    ) -> Option<References> {
        let list = Box::pin(async {
            lock(&self.state).accepts(scope).then_some(())?;
            let listed = list.await;
            let mut state = Some(lock(&self.state)).filter(|state| state.accepts(scope))?;
            let Some(listed) = listed else {
                state.refused.insert(scope.clone());
                return None;
            };
            // Slow readers of an unchanged repository share one copy.
            let served = state.last_served.remove(scope).filter(|last| *last == listed).unwrap_or(listed);
            state.last_served.insert(scope.clone(), served.clone());
            state.unchecked.listings.insert(scope.clone(), served.clone());
            Some(served)
        });
        self.listings.join_next(scope, list).await
    }

    /// Returns the last listing of each scope.
    pub(crate) fn served(&self) -> Vec<References> {
        lock(&self.state).last_served.values().cloned().collect()
    }

    /// Makes the mirror fetch `wants` too. Returns false if this fetch must wait for the mirror instead.
    pub(crate) fn promise(&self, id: FetchId, wants: &[ObjectId]) -> bool {
        let mut state = lock(&self.state);
        if let Some(is_accepted) = state.fetches.get(&id) {
            return *is_accepted;
        }
        if state.is_closed
            || self.serves != Serves::All
            || state.fetches.len() >= FETCHES_MAX
            || state.wants >= WANTS_MAX
        {
            return false;
        }
        state.fetches.insert(id, true);
        state.wants += wants.len();
        state.unchecked.wants.insert(id, wants.to_vec());
        true
    }

    /// Records that a fetch is not relayed, so that its waiting client does not repeat it.
    pub(crate) fn decline(&self, id: FetchId) {
        let mut state = lock(&self.state);
        if state.fetches.len() < FETCHES_MAX || state.fetches.contains_key(&id) {
            state.fetches.insert(id, false);
        }
        state.unchecked.wants.remove(&id);
    }

    pub(crate) fn has_declined(&self, id: FetchId) -> bool {
        lock(&self.state).fetches.get(&id) == Some(&false)
    }
}

impl State {
    fn accepts(&self, scope: &Scope) -> bool {
        let has_room = self.last_served.len() + self.refused.len() < SCOPES_MAX || self.last_served.contains_key(scope);
        has_room && !self.is_closed && !self.refused.contains(scope)
    }
}

/// Keeps a clone registered.
pub(super) struct Registration<'a> {
    clones: &'a PendingClones,
    key: Key,
    clone: Arc<PendingClone>,
}

impl Registration<'_> {
    /// Returns what was served since the last call.
    pub(super) fn take(&self) -> Promised {
        std::mem::take(&mut lock(&self.clone.state).unchecked)
    }

    /// Like [`Self::take`], and ends early responses.
    pub(super) fn close(self) -> Promised {
        let clone = self.clone.clone();
        drop(self);
        std::mem::take(&mut lock(&clone.state).unchecked)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.clone.state).is_closed = true;
        let mut clones = lock(&self.clones.clones);
        if clones.get(&self.key).is_some_and(|current| Arc::ptr_eq(current, &self.clone)) {
            clones.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::{git::origin::template::Template, testing::key};

    #[tokio::test]
    async fn listings_are_current_and_end_with_the_clone() {
        let clones = PendingClones::default();
        let key = key("a");
        let registration =
            clones.register(&key, &Template::parse("file:///{key}").unwrap().remote(&key).unwrap(), Serves::All);
        let clone = clones.get(&key).unwrap();
        let references = |id: u8| References::new(None, format!("{id:040} refs/a\n").into());
        let list = async |id| Some(references(id));
        for id in [1, 2] {
            assert_eq!(clone.advertise(&Scope::all(), list(id)).await.unwrap(), references(id));
        }
        assert_eq!(registration.close().listings[&Scope::all()], references(2));
        assert!(clone.advertise(&Scope::all(), list(3)).await.is_none() && clones.get(&key).is_none());
    }
}
