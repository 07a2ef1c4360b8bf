//! Coordinates the concurrent updates of one mirror.
//!
//! Any number of them may fetch objects, and one at a time changes references. A slow update must not undo a later one, so
//! each listing of the origin has a [`Turn`], which learns what later listings have covered.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{sync::RwLock, time::Instant};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    key::Key,
    provider::{Scope, UpdateError},
    providers::git::protocol::{
        new_tips::{Likeness, NewTips},
        object::ObjectId,
        plan::Overtaken,
    },
};

/// How many sets of awaited tips a mirror remembers. Forgetting one costs a fetch another wait.
const AWAITED_MAX: usize = 32;

/// The mirrors that are in use.
#[derive(Default)]
pub(crate) struct Activities(Mutex<BTreeMap<Key, Weak<Activity>>>);

#[derive(Default)]
pub(super) struct Activity {
    /// Is exclusive while references are read from disk or changed, and shared while they are read from memory.
    pub(super) references: Arc<RwLock<()>>,
    /// Is shared while there may be objects whose references are still to come.
    pub(super) objects: RwLock<()>,

    /// Is cancelled and renewed when the mirror is removed or replaced.
    replaced: Mutex<CancellationToken>,
    started: AtomicU64,
    turns: Mutex<Vec<Weak<Turn>>>,
    downloads: Mutex<Vec<Download>>,
    /// The tips that recent filtered fetches have waited for, and when their download first began.
    awaited: Mutex<VecDeque<(BTreeSet<ObjectId>, Instant)>>,
}

struct Download {
    tips: NewTips,
    began: Instant,
    /// Is cancelled when it ends.
    done: CancellationToken,
}

/// The position of a listing among all others of its mirror.
pub(super) struct Turn {
    pub(super) activity: Arc<Activity>,
    pub(super) scope: Scope,
    pub(super) number: u64,
    replaced: CancellationToken,
    overtaken: Mutex<BTreeSet<Scope>>,
    /// The single references that later listings have moved.
    overtaken_names: Mutex<BTreeSet<Vec<u8>>>,
}

impl Activities {
    pub(super) fn of(&self, key: &Key) -> Arc<Activity> {
        let mut all = lock(&self.0);
        all.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, other| other.strong_count() > 0);
            let activity = Arc::default();
            all.insert(key.clone(), Arc::downgrade(&activity));
            activity
        })
    }

    /// Aborts all updates of `key`, and blocks new ones until the result is dropped.
    pub(super) async fn replace(&self, key: &Key) -> impl Send + use<> {
        let activity = self.of(key);
        let guard = activity.references.clone().write_owned().await;
        std::mem::take(&mut *lock(&activity.replaced)).cancel();
        (guard, activity)
    }
}

impl Activity {
    /// Takes a turn. Call this before the origin is asked.
    pub(super) fn turn(self: Arc<Self>, scope: Scope) -> Arc<Turn> {
        let replaced = lock(&self.replaced).clone();
        let mut turns = lock(&self.turns);
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        let (overtaken, overtaken_names) = Default::default();
        let turn = Arc::new(Turn { activity: self.clone(), scope, number, replaced, overtaken, overtaken_names });
        turns.retain(|other| other.upgrade().is_some_and(|other| !other.is_obsolete()));
        turns.push(Arc::downgrade(&turn));
        turn
    }

    /// Registers a download of `step` until the result is dropped. The caller holds the lock of the references.
    ///
    /// # Errors
    /// The caller should first wait for these downloads. `needed` is all that it waits for anyway.
    pub(super) fn start_download(
        &self,
        step: &NewTips,
        needed: &NewTips,
        likeness: Likeness,
    ) -> Result<DropGuard, Vec<CancellationToken>> {
        let mut downloads = lock(&self.downloads);
        downloads.retain(|download| !download.done.is_cancelled());
        let alike = downloads.iter().filter(|running| running.tips.is_worth_joining(step, needed, likeness));
        let alike = Vec::from_iter(alike.map(|running| running.done.clone()));
        if !alike.is_empty() {
            return Err(alike);
        }
        let done = CancellationToken::new();
        downloads.push(Download { tips: step.clone(), began: Instant::now(), done: done.clone() });
        Ok(done.drop_guard())
    }

    pub(super) fn is_downloading(&self, id: &ObjectId) -> bool {
        lock(&self.downloads).iter().any(|download| !download.done.is_cancelled() && download.tips.contains(id))
    }

    /// Returns the time since a download of any of `ids` first began. If none has, it counts as beginning now.
    pub(super) fn download_age(&self, ids: &BTreeSet<ObjectId>) -> Duration {
        let mut awaited = lock(&self.awaited);
        if let Some((_, began)) = awaited.iter().find(|(earlier, _)| !earlier.is_disjoint(ids)) {
            return began.elapsed();
        }
        let downloads = lock(&self.downloads);
        let has_some = |download: &&Download| ids.iter().any(|id| download.tips.contains(id));
        let began = downloads.iter().find(has_some).map_or_else(Instant::now, |download| download.began);
        if awaited.len() == AWAITED_MAX {
            awaited.pop_front();
        }
        awaited.push_back((ids.clone(), began));
        began.elapsed()
    }
}

impl Turn {
    pub(super) fn overtaken(&self) -> Overtaken {
        let scope = lock(&self.overtaken).iter().flat_map(Scope::prefixes).collect();
        Overtaken { scope, names: lock(&self.overtaken_names).clone() }
    }

    /// Records that the references `names` match this listing. The caller holds the lock of the references.
    pub(super) fn conclude_names(&self, names: Vec<Vec<u8>>) {
        let turns = lock(&self.activity.turns);
        for turn in turns.iter().filter_map(Weak::upgrade).filter(|turn| turn.number < self.number) {
            lock(&turn.overtaken_names).extend(names.iter().cloned());
        }
    }

    /// Returns whether the mirror was created, removed or replaced since this began.
    pub(super) fn is_replaced(&self) -> bool {
        self.replaced.is_cancelled()
    }

    /// Records that the mirror matches this listing. The caller holds the lock of the references.
    pub(super) fn conclude(&self) {
        for turn in
            lock(&self.activity.turns).iter().filter_map(Weak::upgrade).filter(|turn| turn.number <= self.number)
        {
            lock(&turn.overtaken).insert(self.scope.clone());
        }
    }

    /// Runs `work`, unless or until the mirror is removed or replaced.
    pub(super) async fn guard<T, E: From<UpdateError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            biased;
            () = self.replaced.cancelled() => Err(UpdateError::Failed("the mirror was removed or replaced".to_owned()).into()),
            result = Box::pin(work) => result,
        }
    }

    pub(super) fn is_obsolete(&self) -> bool {
        let overtaken = lock(&self.overtaken);
        overtaken.contains(&self.scope) || overtaken.contains(&Scope::all())
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}
