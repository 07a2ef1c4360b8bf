//! Tracks clones in progress, during which clients get their listings from the origin.
//!
//! ```text
//!   update:  clone --------------------------- close --> differs from the last listing? fetch --> publish
//!   client:       ls-refs --> git ls-remote
//! ```
//!
//! Invariant: a published mirror is at least as new as every listing that was served during its clone. So no listing is
//! served after the close, and the last one is compared with the clone.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::OnceCell;

use crate::{
    key::Key,
    providers::git::{
        origin::template::Remote,
        protocol::{
            listing::Listing,
            references::{Format, References},
        },
    },
    util::single_flight::SingleFlight,
};

/// The clones in progress: at most one for each updater.
#[derive(Default)]
pub(crate) struct PendingClones(Mutex<BTreeMap<Key, Arc<PendingClone>>>);

pub(super) struct PendingClone {
    pub(super) remote: Remote,
    /// The origin's object format, or `None` if its references cannot be served early.
    pub(super) format: OnceCell<Option<Format>>,
    listings: SingleFlight<(), Option<Arc<Advertised>>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_served: Option<Arc<Advertised>>,
    is_closed: bool,
}

/// References that are served to clients from memory.
#[derive(Debug)]
pub(crate) struct Advertised {
    pub(crate) references: References,
    pub(super) listing: Listing,
}

impl PendingClones {
    /// Registers a clone of `remote` until the registration is closed or dropped.
    pub(super) fn register(&self, key: &Key, remote: &Remote) -> Registration<'_> {
        let (format, listings, state) = Default::default();
        let clone = Arc::new(PendingClone { remote: remote.clone(), format, listings, state });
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
    pub(super) async fn advertise(&self, list: impl Future<Output = Option<Advertised>>) -> Option<Arc<Advertised>> {
        let list = Box::pin(async {
            let listed = list.await?;
            let mut state = Some(lock(&self.state)).filter(|state| !state.is_closed)?;
            // Slow readers of an unchanged repository share one copy.
            let unchanged = state.last_served.take().filter(|last| last.references == listed.references);
            state.last_served = unchanged.or_else(|| Some(Arc::new(listed)));
            state.last_served.clone()
        });
        self.listings.join_next(&(), list).await
    }
}

/// Keeps a clone registered.
pub(super) struct Registration<'a> {
    clones: &'a PendingClones,
    key: Key,
    clone: Arc<PendingClone>,
}

impl Registration<'_> {
    /// Ends early listings, and returns the last one that was served.
    pub(super) fn close(self) -> Option<Arc<Advertised>> {
        let clone = self.clone.clone();
        drop(self);
        lock(&clone.state).last_served.take()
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::{git::origin::template::Template, testing::key};

    #[tokio::test]
    async fn listings_are_current_and_end_with_the_clone() {
        let (clones, key) = (PendingClones::default(), key("a"));
        let registration = clones.register(&key, &Template::parse("file:///{key}").unwrap().remote(&key).unwrap());
        let clone = clones.get(&key).unwrap();
        let references = |id: u8| References::parse(&format!("{id:040}\tHEAD\n")).unwrap();
        let list = async |id| Some(Advertised { references: references(id), listing: Listing::default() });
        for id in [1, 2] {
            assert_eq!(clone.advertise(list(id)).await.unwrap().references, references(id));
        }
        assert_eq!(registration.close().unwrap().references, references(2));
        assert!(clone.advertise(list(3)).await.is_none() && clones.get(&key).is_none());
    }
}
