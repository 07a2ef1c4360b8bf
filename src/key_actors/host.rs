//! The table of one actor type's keys on this node, and the accounting of lost state.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering},
};

use futures::future::BoxFuture;
use tokio::sync::{Notify, Semaphore, oneshot};
use tracing::warn;

use super::{
    actor::{KeyActor, service_id},
    instance::Instance,
    surrendered::Surrendered,
};
use crate::{
    core::{
        membership::MemberState,
        services::{
            Group,
            handoff::{Handoff, Place, Slot},
        },
    },
    key::Key,
    services::{CurrentGroup, Home},
};

pub(super) const SUPERSEDED: &str = "another instance with a higher fence has replaced it";
/// The most claims in progress, and the most offers. It bounds their streams, and the state in transit.
const CONCURRENT_MOVES: usize = 32;

/// Returns the driver of a new entry.
type Drive<A> = fn(Arc<Host<A>>, Key, Arc<Notify>) -> BoxFuture<'static, ()>;
pub(super) type Make<A> = Box<dyn Fn() -> A + Send + Sync>;
/// The instance for a caller, `None` if it belongs elsewhere, or why it did not start.
pub(super) type Located<A> = Result<Option<Arc<Instance<A>>>, String>;

/// An actor type on a running node.
pub(super) struct Host<A: KeyActor> {
    pub(super) home: Home,
    pub(super) make: Make<A>,
    pub(super) claims: Semaphore,
    pub(super) offers: Semaphore,
    pub(super) surrendered: Surrendered,
    drive: Drive<A>,
    group: CurrentGroup,
    entries: Mutex<BTreeMap<Key, Entry<A>>>,
}

/// A key with an instance, parked state or waiting callers. Each entry has a driver task, which removes it.
pub(super) struct Entry<A: KeyActor> {
    pub(super) slot: Slot,
    pub(super) instance: Option<Arc<Instance<A>>>,
    /// The callers that wait for an instance to start.
    pub(super) callers: Vec<oneshot::Sender<Located<A>>>,
    /// Wakes the driver.
    pub(super) changed: Arc<Notify>,
}

impl<A: KeyActor> Entry<A> {
    pub(super) fn answer_callers(&mut self, located: &Located<A>) {
        for caller in self.callers.drain(..) {
            let _ = caller.send(located.clone());
        }
    }
}

impl<A: KeyActor> Host<A> {
    pub(super) fn new(home: Home, make: Make<A>, drive: Drive<A>) -> Self {
        Self {
            group: CurrentGroup::new(&home.shared, service_id::<A>()),
            home,
            make,
            drive,
            claims: Semaphore::new(CONCURRENT_MOVES),
            offers: Semaphore::new(CONCURRENT_MOVES),
            surrendered: Surrendered::default(),
            entries: Mutex::default(),
        }
    }

    /// Reports each host that ends without a goodbye. Only that node knew which actors it ran.
    pub(super) async fn report_deaths(self: Arc<Self>) {
        let mut views = self.home.shared.lookup.view.subscribe();
        let mut before = self.group();
        while views.changed().await.is_ok() {
            let now = self.group();
            for gone in before.rivals().filter(|rival| !now.participants.contains(rival)) {
                let has_restarted = before.is(&gone.node, MemberState::Serving) && now.view.is_alive(&gone.node);
                if Self::has_state() && (has_restarted || now.is(&gone.node, MemberState::Dead)) {
                    warn!(actor = A::NAME, node = %gone.node, "a host has died; the state of its actors is lost");
                    self.home.shared.context.services.actor_state_losses.fetch_add(1, Ordering::Relaxed);
                }
            }
            before = now;
        }
    }

    /// Logs and counts that the state of `key` is lost, if this actor type hands over any.
    pub(super) fn report_loss(&self, key: &Key, reason: &str) {
        if Self::has_state() {
            warn!(actor = A::NAME, %key, reason, "an actor's state is lost");
            self.home.shared.context.services.actor_state_losses.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Drops state that will have no successor.
    pub(super) fn discard(&self, key: &Key, handoff: Option<Handoff>, reason: &str) {
        if handoff.is_some_and(|handoff| handoff.memory.is_some()) {
            self.report_loss(key, reason);
        }
    }

    fn has_state() -> bool {
        A::hand_over(oneshot::channel().0.into()).is_some()
    }

    pub(super) fn group(&self) -> Arc<Group> {
        self.group.load(&self.home.shared)
    }

    pub(super) fn place(&self, key: &Key) -> Place {
        match self.surrendered.to(&self.home.shared, key) {
            Some(node) => Place::At(node, A::VERSION),
            None => self.group().place(key, self.home.shared.context.services.departing.is_cancelled()),
        }
    }

    /// Changes the entry of `key`. A new entry gets a driver.
    pub(super) fn with_entry<T>(self: &Arc<Self>, key: &Key, change: impl FnOnce(&mut Entry<A>) -> T) -> T {
        change(self.entries().entry(key.clone()).or_insert_with(|| {
            let shared = &self.home.shared;
            let changed = Arc::<Notify>::default();
            let driver = (self.drive)(self.clone(), key.clone(), changed.clone());
            shared.context.spawn(shared.context.services.holders.track_future(driver));
            Entry { slot: Slot::default(), instance: None, callers: Vec::new(), changed }
        }))
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Entry<A>>> {
        self.entries.lock().expect("no panic under this lock")
    }
}
