//! The table of one actor type's keys on this node, and the accounting of lost state.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    behavior::Behavior,
    instance::{CountedInstance, Instance, InstanceCount},
    intake::Intake,
    mailbox::{Mailbox, Shift},
    protocol::Protocol,
    queued_call::{Calls, now},
};
use crate::{
    app::common::{
        CurrentGroup, Home,
        meter::{Activity, Meter},
    },
    core::{
        app::{
            Group, Participant, Silences,
            handoff::{Handoff, Place, Slot, Vote},
        },
        membership::{MemberState, RunningTime, SignOfLife},
    },
    key::{Key, NodeName},
    provider::DeferredTask,
    util::log_throttle::LogThrottle,
};

pub(super) const SUPERSEDED: &str = "another instance with a higher fence has replaced it";
/// The most claims in progress, and the most offers. It bounds their streams, and the state in transit.
const CONCURRENT_MOVES: usize = 32;

/// Returns the driver of an entry.
type Drive = fn(Arc<Host>, Key, Arc<Notify>) -> BoxFuture<'static, ()>;

/// An actor type on a running node.
pub(super) struct Host {
    pub(super) home: Home,
    pub(super) protocol: &'static Protocol,
    pub(super) behavior: Behavior,
    pub(super) instances: InstanceCount,
    pub(super) limit_warning: LogThrottle,
    pub(super) intake: Intake,
    pub(super) meter: Arc<Meter>,
    pub(super) claims: Semaphore,
    /// For claims that callers wait for, so that they pass those of a large move.
    pub(super) urgent_claims: Semaphore,
    /// How many claims this node has made.
    pub(super) claimed: AtomicU64,
    /// Notified when another node has taken a state.
    pub(super) handed_off: Notify,
    /// Cancelled when a departing node gives up its handoffs.
    pub(super) overdue: CancellationToken,
    silences: Mutex<Silences>,
    running_time: Mutex<RunningTime>,
    pub(super) offers: Semaphore,
    drive: Drive,
    group: CurrentGroup,
    entries: Mutex<BTreeMap<Key, Box<Entry>>>,
}

/// A key with an instance, parked state or waiting calls. Only its driver removes it.
pub(super) struct Entry {
    pub(super) slot: Slot,
    pub(super) running: Option<Running>,
    pub(super) calls: Calls,
    pub(super) activity: Arc<Activity>,
    /// Wakes the driver. An instance that only waits for calls has none.
    pub(super) driver: Option<Arc<Notify>>,
    /// Set when it is this key's turn to move. The mover waits until it is dropped.
    pub(super) turn: Option<oneshot::Sender<()>>,
}

/// An instance, from its start until it has stopped.
pub(super) struct Running {
    pub(super) instance: Instance,
    pub(super) fence: u64,
    /// For a blank instance, its encoded initial state. The instance counts as unchanged while its state equals this.
    pub(super) blank: Option<Box<Bytes>>,
    /// Whether it is stopping for a move, so that calls have to follow it.
    pub(super) is_moving: bool,
    pub(super) _counted: CountedInstance,
}

impl Host {
    pub(super) fn new(home: Home, behavior: Behavior, drive: Drive) -> Self {
        let config = &home.shared.context.config;
        // A claim is repeated within the time to settle.
        let grace = home.grace_period.min((config.request_timeout / 2).saturating_sub(config.profile.settle()));
        let protocol = behavior.protocol;
        let group = CurrentGroup::new(&home.shared, protocol.service_id());
        let meter = Meter::new(home.shared.clone());
        Self {
            silences: Silences::new(protocol.service_id().name, grace, group.load(&home.shared)).into(),
            running_time: RunningTime::new(home.shared.context.uptime(), &config.profile).into(),
            group,
            intake: Intake { shared: home.shared.clone(), actor: protocol.name(), meter: meter.clone() },
            meter,
            urgent_claims: Semaphore::new(CONCURRENT_MOVES),
            claimed: AtomicU64::new(0),
            handed_off: Notify::new(),
            overdue: CancellationToken::new(),
            home,
            protocol,
            behavior,
            instances: InstanceCount::default(),
            limit_warning: LogThrottle::default(),
            drive,
            claims: Semaphore::new(CONCURRENT_MOVES),
            offers: Semaphore::new(CONCURRENT_MOVES),
            entries: Mutex::default(),
        }
    }

    /// Follows the other hosts, and tells them while this one has no actors. Only types with state need that.
    pub(super) async fn watch_hosts(self: Arc<Self>) {
        let context = &self.home.shared.context;
        let mut views = self.home.shared.lookup.view.subscribe();
        loop {
            drop(self.silences());
            self.announce_idleness();
            let _ = tokio::time::timeout(context.config.profile.gossip_interval, views.changed()).await;
        }
    }

    fn announce_idleness(&self) {
        let entries = self.entries();
        let mut idle_types = self.home.shared.context.services.idle_types.lock().expect("no panic under this lock");
        if entries.is_empty() {
            idle_types.insert(self.protocol.service_id(), self.claimed.load(Ordering::Relaxed));
        } else {
            idle_types.remove(&self.protocol.service_id());
        }
    }

    /// Returns the silent hosts as of now, and reports those that are lost.
    pub(super) fn silences(&self) -> MutexGuard<'_, Silences> {
        let mut silences = self.silences.lock().expect("no panic under this lock");
        let now = self.running_time();
        silences.note_signs_of_life(now, |host| self.listen_for(host));
        for node in silences.observe(now, &self.group()) {
            self.report_death(&node);
        }
        silences
    }

    /// Returns a sign of life from a host that counts as dead. It dials with a longer timeout, because the host may be too busy to answer.
    ///
    /// With etcd, only the host's record counts. One that cannot reach etcd keeps answering, but neither returns nor hands over.
    fn listen_for(&self, host: &Participant) -> Option<SignOfLife> {
        if self.home.shared.lifecycle.registered_until.load().is_some() {
            return None;
        }
        let net = &self.home.shared.peers.net;
        let address = self.group().view.member(&host.node).filter(|it| it.state == MemberState::Dead)?.address;
        net.dial_patiently(address);
        net.sign_of_life(address, &host.node)
    }

    /// Returns the time on the clock of [`Host::silences`].
    pub(super) fn running_time(&self) -> Duration {
        self.running_time.lock().expect("no panic under this lock").at(self.home.shared.context.uptime())
    }

    /// Records that another node has taken a state.
    pub(super) fn note_handoff(&self) {
        self.handed_off.notify_one();
    }

    pub(super) fn report_death(&self, node: &NodeName) {
        warn!(actor = self.protocol.name(), %node, "a host has died; the state of its actors is lost, unless it returns");
        self.meter.record_dead_host(node);
    }

    /// Returns this node's vote on a key that it does not have.
    pub(super) fn vacancy(&self, key: &Key) -> Vote {
        if self.behavior.has_state { self.silences().vote(key) } else { Vote::Vacant }
    }

    /// Logs and counts that the state of `key` is lost, if this actor type hands over any.
    pub(super) fn report_loss(&self, key: &Key, reason: &str) {
        if self.behavior.has_state {
            warn!(actor = self.protocol.name(), %key, reason, "an actor's state is lost");
            self.meter.record_loss(key, reason);
        }
    }

    /// Drops state that will have no successor.
    pub(super) fn discard(&self, key: &Key, handoff: Option<Handoff>, reason: &str) {
        if handoff.is_some_and(|handoff| handoff.memory.is_some() && !handoff.is_blank) {
            self.report_loss(key, reason);
        }
    }

    pub(super) fn group(&self) -> Arc<Group> {
        self.group.load(&self.home.shared)
    }

    pub(super) fn place(&self, key: &Key) -> Place {
        let group = self.group();
        // Neither a claim nor an offer could succeed.
        if self.may_be_skipped(&group) {
            return Place::Undecided;
        }
        match group.place(key, self.home.shared.context.services.departing.is_cancelled()) {
            Place::Nowhere if self.awaits_successor(&group) => Place::Undecided,
            place => place,
        }
    }

    /// Returns whether another host may only be paused or cut off. It gets the grace period before the last host drops its state.
    fn awaits_successor(&self, group: &Group) -> bool {
        let service = self.protocol.service_id().name;
        let unchanged_for = self.home.shared.context.uptime().saturating_sub(group.view.since());
        let mut dead = group.view.members().filter(|member| member.state == MemberState::Dead);
        self.behavior.has_state
            && unchanged_for < self.home.grace_period
            && dead.any(|member| !member.versions_of(&service).is_empty())
    }

    /// Changes the entry of `key`. `change` has to wake the driver of a new one.
    pub(super) fn with_entry<T>(&self, key: &Key, change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entries = self.entries();
        if let Some(entry) = entries.get_mut(key) {
            return change(entry);
        }
        let calls = Arc::new(Mailbox::new(now()));
        let entry =
            Entry { slot: Slot::default(), running: None, calls, activity: Arc::default(), driver: None, turn: None };
        change(entries.entry(key.clone()).or_insert(Box::new(entry)))
    }

    /// Has the driver of `key` look at its entry, and starts one if it has none.
    pub(super) fn wake_driver(self: &Arc<Self>, key: &Key, entry: &mut Entry) {
        if let Some(driver) = &entry.driver {
            return driver.notify_one();
        }
        let context = &self.home.shared.context;
        let driver = (self.drive)(self.clone(), key.clone(), entry.driver.insert(Arc::default()).clone());
        context.spawn(context.services.holders.track_future(driver));
    }

    /// Like [`Host::wake_driver`], if `key` has an entry.
    pub(super) fn wake(self: &Arc<Self>, key: &Key) {
        if let Some(entry) = self.entries().get_mut(key) {
            self.wake_driver(key, entry);
        }
    }

    /// Returns the task in which `instance` handles the calls of `shift`.
    pub(super) fn prepare_worker(self: &Arc<Self>, instance: Instance, shift: Shift) -> DeferredTask {
        let context = &self.home.shared.context;
        match instance {
            Instance::Methods(instance) => {
                let host = self.clone();
                context.prepare_task(async move {
                    if let Some(failed) = instance.work(shift).await {
                        host.wake(failed);
                    }
                })
            }
            Instance::Ractor(instance) => context.prepare_task(instance.work(self.home.shared.clone(), shift)),
        }
    }

    /// Has the instance stop now, if it belongs elsewhere. Returns `None` if it was told so before.
    pub(super) fn hurry(self: &Arc<Self>, key: &Key, entry: &mut Entry) -> Option<oneshot::Receiver<()>> {
        if entry.turn.is_some() {
            return None;
        }
        let (turn, ended) = oneshot::channel();
        entry.turn = Some(turn);
        self.wake_driver(key, entry);
        Some(ended)
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Box<Entry>>> {
        self.entries.lock().expect("no panic under this lock")
    }
}
