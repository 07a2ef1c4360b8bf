//! A semaphore that no single caller can exhaust.
//!
//! ```text
//!   free permits  |#### 3/4 ####|# 1/4 #|
//!                  any caller     only callers that hold less than a sixteenth of all
//! ```
//!
//! One caller may use most of an idle node, and the next caller still gets a permit.

use std::{
    collections::BTreeMap,
    fmt,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::sync::Notify;

use super::sharded::Sharded;

/// One in this many permits is reserved for small callers.
const KEPT_SHARE: usize = 4;
/// A caller is small while it holds less than one in this many permits.
const SMALL_SHARE: usize = 16;

/// A semaphore whose callers are identified by `K`.
pub(crate) struct FairSemaphore<K>(Arc<Held<K>>);

/// Why a caller gets no permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Full {
    /// It has reached its own limit.
    ForCaller,
    /// No permits are left, or only reserved ones.
    ForAll,
}

struct Held<K> {
    permits: AtomicUsize,
    taken: AtomicUsize,
    by: Sharded<BTreeMap<K, usize>>,
    released: Notify,
}

impl<K: Ord + Hash + Clone> FairSemaphore<K> {
    /// Creates a semaphore with this many permits.
    pub(crate) fn new(permits: usize) -> Self {
        Self(Arc::new(Held {
            permits: permits.into(),
            taken: 0.into(),
            by: Sharded::default(),
            released: Notify::new(),
        }))
    }

    /// Acquires a permit for `caller`, if it may have one.
    pub(crate) fn try_acquire(&self, caller: &K) -> Option<Permit<K>> {
        self.try_acquire_within(caller, usize::MAX).ok()
    }

    /// Waits for a permit. Each release wakes all waiters, so a long queue belongs in front of this. Cancel safe.
    pub(crate) async fn acquire(&self, caller: &K) -> Permit<K> {
        loop {
            let released = self.0.released.notified();
            match self.try_acquire(caller) {
                Some(permit) => return permit,
                None => released.await,
            }
        }
    }

    /// As [`try_acquire`](Self::try_acquire), with a limit for this caller.
    pub(crate) fn try_acquire_within(&self, caller: &K, most: usize) -> Result<Permit<K>, Full> {
        let mut by = self.0.by.of(caller);
        let permits = self.0.permits.load(Relaxed);
        let own = by.get(caller).copied().unwrap_or(0);
        if own >= most {
            return Err(Full::ForCaller);
        }
        let take = |taken| may_have(permits, taken, own).then_some(taken + 1);
        self.0.taken.try_update(Relaxed, Relaxed, take).map_err(|_| Full::ForAll)?;
        by.insert(caller.clone(), own + 1);
        Ok(Permit { permits: self.0.clone(), caller: caller.clone() })
    }

    /// Changes the number of permits. Acquired ones stay valid.
    pub(crate) fn resize(&self, permits: usize) {
        self.0.permits.store(permits, Relaxed);
    }

    /// Returns the number of acquired permits.
    pub(crate) fn taken(&self) -> usize {
        self.0.taken.load(Relaxed)
    }

    /// Returns whether no caller would get a permit.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.taken() >= self.0.permits.load(Relaxed)
    }
}

/// Returns whether a caller that holds `own` of the `taken` permits may acquire another.
fn may_have(permits: usize, taken: usize, own: usize) -> bool {
    let free = permits.saturating_sub(taken);
    free > permits / KEPT_SHARE || (free > 0 && own < (permits / SMALL_SHARE).max(1))
}

impl<K> fmt::Debug for FairSemaphore<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = &self.0;
        f.debug_struct("Places").field("places", &held.permits).field("taken", &held.taken).finish_non_exhaustive()
    }
}

/// An acquired permit. Dropping it releases it.
pub(crate) struct Permit<K: Ord + Hash> {
    permits: Arc<Held<K>>,
    caller: K,
}

impl<K: Ord + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut by = self.permits.by.of(&self.caller);
        self.permits.taken.fetch_sub(1, Relaxed);
        // Callers without permits take no memory.
        if let Some(own) = by.get_mut(&self.caller) {
            *own -= 1;
            if *own == 0 {
                by.remove(&self.caller);
            }
        }
        drop(by);
        self.permits.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_caller_gets_most_and_others_still_find_a_place() {
        let permits = FairSemaphore::new(64);
        let greedy: Vec<_> = std::iter::from_fn(|| permits.try_acquire(&"greedy")).collect();
        assert_eq!(greedy.len(), 48);
        let modest: Vec<_> = (0..4).map_while(|_| permits.try_acquire(&"modest")).collect();
        assert_eq!(modest.len(), 4);
        assert!(permits.try_acquire(&"modest").is_none(), "that is more than its small share");
        assert!(permits.try_acquire(&"other").is_some());
        drop(greedy);
        assert!(permits.try_acquire(&"modest").is_some());
    }

    #[test]
    fn a_caller_gets_no_more_than_it_may_have() {
        let permits = FairSemaphore::new(64);
        let own: Vec<_> = std::iter::from_fn(|| permits.try_acquire_within(&1, 3).ok()).collect();
        assert_eq!((own.len(), permits.try_acquire_within(&1, 3).err()), (3, Some(Full::ForCaller)));
        assert!(permits.try_acquire_within(&2, 3).is_ok());
    }

    #[test]
    fn a_single_place_goes_to_any_caller() {
        let permits = FairSemaphore::new(1);
        let permit = permits.try_acquire(&1).unwrap();
        assert!(permits.is_exhausted() && permits.try_acquire(&2).is_none());
        drop(permit);
        assert!(permits.try_acquire(&2).is_some());
    }

    proptest! {
        #[test]
        fn no_more_places_are_given_out_than_there_are_and_all_come_back(
            permits in 1..40usize, script in proptest::collection::vec((0..5u8, any::<bool>()), 0..200),
        ) {
            let shared = FairSemaphore::new(permits);
            let mut held: Vec<Permit<u8>> = Vec::new();
            for (caller, comes) in script {
                if comes {
                    held.extend(shared.try_acquire(&caller));
                } else if !held.is_empty() {
                    held.remove(usize::from(caller) % held.len());
                }
                prop_assert!(held.len() <= permits);
                prop_assert_eq!(shared.taken(), held.len());
            }
            drop(held);
            prop_assert_eq!(shared.taken(), 0);
            prop_assert!(shared.0.by.each().all(|by| by.is_empty()));
        }
    }
}
