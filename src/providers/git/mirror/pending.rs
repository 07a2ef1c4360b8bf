//! Tracks clones in progress, during which clients get their listings from the origin.
//!
//! ```text
//!   update:  clone --------------------------- close --> differs from the last listing? fetch --> publish
//!   client:       ls-refs --> the origin
//! ```
//!
//! Invariant: a published mirror is at least as new as every listing that was served during its clone. So no listing is
//! served after the close, and the last one is compared with the clone.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use tokio::sync::OnceCell;

use super::activity::lock;
use crate::{
    key::Key,
    provider::Scope,
    providers::git::{
        origin::template::Remote,
        protocol::{object::Format, references::References},
    },
    util::single_flight::SingleFlight,
};

/// Clients with further scopes wait for the clone.
const SCOPES_MAX: usize = 64;

/// The clones in progress: at most one for each updater.
#[derive(Default)]
pub(crate) struct PendingClones(Mutex<BTreeMap<Key, Arc<PendingClone>>>);

pub(super) struct PendingClone {
    pub(super) remote: Remote,
    /// What is being cloned.
    pub(super) scope: Scope,
    /// The origin's object format, or `None` if its references cannot be served early.
    pub(super) format: OnceCell<Option<Format>>,
    listings: SingleFlight<Scope, Option<References>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_served: BTreeMap<Scope, References>,
    /// The scopes that could not be served. Waiting clients would otherwise list them again and again.
    refused: BTreeSet<Scope>,
    is_closed: bool,
}

impl PendingClones {
    /// Registers a clone of `remote` until the registration is closed or dropped.
    pub(super) fn register(&self, key: &Key, remote: &Remote, scope: Scope) -> Registration<'_> {
        let (format, listings, state) = Default::default();
        let clone = Arc::new(PendingClone { remote: remote.clone(), scope, format, listings, state });
        lock(&self.0).insert(key.clone(), clone.clone());
        Registration { clones: self, key: key.clone(), clone }
    }

    pub(super) fn get(&self, key: &Key) -> Option<Arc<PendingClone>> {
        lock(&self.0).get(key).cloned()
    }
}

impl PendingClone {
    /// Returns a listing that started after this call, or `None` if it fails or the clone ends first. A clone can take
    /// minutes, so an earlier listing could hide a push.
    pub(super) async fn advertise(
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
            Some(served)
        });
        self.listings.join_next(scope, list).await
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
    /// Ends early listings, and returns the last one of each scope.
    pub(super) fn close(self) -> BTreeMap<Scope, References> {
        let clone = self.clone.clone();
        drop(self);
        std::mem::take(&mut lock(&clone.state).last_served)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.clone.state).is_closed = true;
        let mut clones = lock(&self.clones.0);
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
            clones.register(&key, &Template::parse("file:///{key}").unwrap().remote(&key).unwrap(), Scope::all());
        let clone = clones.get(&key).unwrap();
        let references = |id: u8| References::new(None, format!("{id:040} refs/a\n").into());
        let list = async |id| Some(references(id));
        for id in [1, 2] {
            assert_eq!(clone.advertise(&Scope::all(), list(id)).await.unwrap(), references(id));
        }
        assert_eq!(registration.close()[&Scope::all()], references(2));
        assert!(clone.advertise(&Scope::all(), list(3)).await.is_none() && clones.get(&key).is_none());
    }
}
