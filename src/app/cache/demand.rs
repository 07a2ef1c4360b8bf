//! Tracks who waits for each missing key of a cache with `max_concurrent_loads`. This decides which queued load starts next, and which
//! is cancelled because nobody waits for it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

/// The demand for each missing key. It is `None` without `max_concurrent_loads`, because no load is queued then.
pub(super) struct Demands(Option<Arc<Table>>);

#[derive(Default)]
struct Table(Mutex<BTreeMap<Bytes, watch::Sender<Demand>>>);

/// What a task does with a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Concern {
    /// The application or a peer waits for the value.
    Read,
    /// A refresh or a reload, which goes on without a reader.
    Upkeep,
    /// A task keeps looking for the value after its own reader has left.
    Search,
    /// This node finds the value for the cluster.
    Lead,
    /// A load waits for a slot.
    Queued,
    /// A load has its slot.
    Running,
}

/// The number of concerns of each kind.
#[derive(Default, PartialEq, Eq)]
struct Demand([usize; 6]);

/// A guard that counts one [`Concern`] for a key until it is dropped.
pub(super) struct Interest {
    table: Arc<Table>,
    id: Bytes,
    concern: Concern,
    demand: watch::Receiver<Demand>,
}

impl Demand {
    fn has(&self, concern: Concern) -> bool {
        self.0[concern as usize] > 0
    }

    /// Returns whether the search for the value can be cancelled. Without readers, a leader cancels only a load that waits for a slot.
    fn is_abandoned(&self) -> bool {
        let is_wanted = self.has(Concern::Read) || self.has(Concern::Upkeep) || self.has(Concern::Running);
        !is_wanted && (self.has(Concern::Queued) || !self.has(Concern::Lead))
    }
}

impl Demands {
    pub(super) fn new(has_limit: bool) -> Self {
        Self(has_limit.then(Arc::default))
    }

    pub(super) fn add(&self, id: &Bytes, concern: Concern) -> Option<Interest> {
        let table = self.0.as_ref()?;
        let mut demands = table.lock();
        let demand = demands.entry(id.clone()).or_default();
        demand.send_modify(|demand| demand.0[concern as usize] += 1);
        Some(Interest { table: table.clone(), id: id.clone(), concern, demand: demand.subscribe() })
    }

    /// Sends the output of `work` to `reader`. If the reader has left, the work continues until the key is
    /// [abandoned](Demand::is_abandoned).
    pub(super) async fn search<T>(&self, id: &Bytes, mut reader: oneshot::Sender<T>, work: impl Future<Output = T>) {
        let abandoned = async {
            reader.closed().await;
            let mut interest = self.add(id, Concern::Search)?;
            interest.demand.wait_for(Demand::is_abandoned).await.ok().map(drop)
        };
        tokio::select! {
            biased;
            Some(()) = abandoned => {}
            output = work => drop(reader.send(output)),
        }
    }
}

impl Table {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, watch::Sender<Demand>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Interest {
    pub(super) fn is_read(&self) -> bool {
        self.demand.borrow().has(Concern::Read)
    }

    /// Completes when the key has a reader if `is_read` is true, and otherwise when it has none.
    pub(super) async fn until_read(&self, is_read: bool) {
        let _ = self.demand.clone().wait_for(|demand| demand.has(Concern::Read) == is_read).await;
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut demands = self.table.lock();
        let demand = &demands[&self.id];
        demand.send_modify(|demand| demand.0[self.concern as usize] -= 1);
        if *demand.borrow() == Demand::default() {
            demands.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::{Concern::*, *};

    #[test]
    fn a_search_without_its_reader_ends_only_if_nothing_else_needs_the_key() {
        let demands = Demands::new(true);
        let id = Bytes::from("key");
        let goes_on = |concerns: &[Concern]| {
            let _interests = Vec::from_iter(concerns.iter().map(|concern| demands.add(&id, *concern)));
            let (reader, _) = oneshot::channel::<()>();
            demands.search(&id, reader, std::future::pending()).now_or_never().is_none()
        };
        assert!(!goes_on(&[]) && !goes_on(&[Lead, Queued]));
        assert!(goes_on(&[Lead]) && [Read, Upkeep, Running].iter().all(|other| goes_on(&[Lead, Queued, *other])));
        assert!(demands.0.as_ref().unwrap().lock().is_empty());
    }
}
