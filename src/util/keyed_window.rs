//! A concurrency limit by key, under which a slow key delays only its own callers.
//!
//! Each key can always have one operation in progress. It may have more while a shared pool has permits left. Further
//! callers wait in order, in their key's queue.

use std::{
    collections::BTreeMap,
    hash::Hash,
    sync::{Arc, Mutex},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::fair_semaphore::{FairSemaphore, Permit};

#[derive(Debug)]
pub(crate) struct KeyedWindow<K> {
    /// Each key's own permit, and its number of callers.
    queues: Mutex<BTreeMap<K, (Arc<Semaphore>, usize)>>,
    pool: FairSemaphore<K>,
    pooled_per_key: usize,
}

/// A caller's place. Dropping it lets the next caller proceed.
pub(crate) struct Place<'a, K: Ord + Hash> {
    window: &'a KeyedWindow<K>,
    key: K,
    own: Option<OwnedSemaphorePermit>,
    pooled: Option<Permit<K>>,
}

impl<K: Ord + Hash + Clone> KeyedWindow<K> {
    pub(crate) fn new(pooled: usize, pooled_per_key: usize) -> Self {
        Self { queues: Mutex::default(), pool: FairSemaphore::new(pooled), pooled_per_key }
    }

    /// Waits for a place. Cancel safe.
    pub(crate) async fn enter(&self, key: K) -> Place<'_, K> {
        let queue = {
            let mut queues = self.queues.lock().expect("no panic under this lock");
            let (queue, callers) = queues.entry(key.clone()).or_insert_with(|| (Arc::new(Semaphore::new(1)), 0));
            *callers += 1;
            queue.clone()
        };
        let mut place = Place { window: self, key, own: None, pooled: None };
        place.own = queue.acquire_owned().await.ok();
        place.pooled = self.pool.try_acquire_within(&place.key, self.pooled_per_key).ok();
        place.own.take_if(|_| place.pooled.is_some());
        place
    }
}

impl<K: Ord + Hash> Drop for Place<'_, K> {
    fn drop(&mut self) {
        let mut queues = self.window.queues.lock().expect("no panic under this lock");
        let (_, callers) = queues.get_mut(&self.key).expect("a key with callers has a queue");
        *callers -= 1;
        if *callers == 0 {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_key_that_has_emptied_the_pool_blocks_no_other() {
        let window = KeyedWindow::new(1, 1);
        let busy: Vec<_> = (0..5).filter_map(|_| window.enter("busy").now_or_never()).collect();
        assert_eq!(busy.len(), 2);
        assert!(window.enter("other").now_or_never().is_some());
        drop(busy);
        assert!(window.queues.lock().unwrap().is_empty());
    }
}
