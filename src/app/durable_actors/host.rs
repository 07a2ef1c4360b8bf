//! The actors of one durable type on this node.
//!
//! An actor with calls is an [`Instance`]. It has no task of its own: its calls take turns. Without calls it is an entry of a bounded
//! table, which may be dropped at any time, because the store has its state.

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard},
};

use rand::RngExt;
use tokio::{sync::Notify, time::Instant};

use super::{
    behavior::{Behavior, Settings},
    instance::{Idle, Instance},
    monitor::Monitor,
    outbox::Sender,
    quota::Quotas,
    store::{StateId, Store},
    summaries::Summaries,
    watch::table::WatchTable,
    withdrawals::Withdrawals,
};
use crate::{
    app::{
        common::{CurrentGroup, Home, deadlock::TaskId, meter::Meter},
        key_actors::Intake,
    },
    client::Client,
    core::{
        app::{
            Group, IdleTable, Rivalry,
            attempts::{StoreTime, Tenures},
            backlog::Backlog,
            deliveries::Deliveries,
            neighbours::Neighbours,
        },
        membership::MemberState,
    },
    key::Key,
    runtime::Shared,
    util::{log_throttle::LogThrottle, single_flight::SingleFlight},
};

pub(super) struct Host {
    pub(super) home: Home,
    pub(super) settings: Settings,
    pub(super) behavior: Arc<dyn Behavior>,
    pub(super) monitor: Arc<Monitor>,
    pub(super) sender: Arc<Sender>,
    pub(super) meter: Arc<Meter>,
    pub(super) quotas: Quotas,
    pub(super) watches: WatchTable,
    /// By the number of the placement.
    pub(super) clock_reads: SingleFlight<u64, Result<Option<StoreTime>, String>>,
    deliveries: Mutex<Deliveries>,
    backlog: Mutex<Backlog>,
    neighbours: Mutex<Neighbours>,
    pub(super) intake: Intake,
    pub(super) withdrawals: Withdrawals,
    pub(super) warnings: Warnings,
    /// Notified when the last instance has ended.
    pub(super) emptied: Notify,
    /// The type's id as text, which each call needs.
    task_service: Arc<str>,
    group: CurrentGroup,
    table: Mutex<Table>,
}

#[derive(Default)]
pub(super) struct Warnings {
    pub(super) load_failed: LogThrottle,
    pub(super) round_failed: LogThrottle,
    pub(super) message_failed: LogThrottle,
    pub(super) poll_failed: LogThrottle,
    pub(super) gone_back: LogThrottle,
    pub(super) yielded: LogThrottle,
}

pub(super) struct Table {
    /// Each with the number of its calls.
    pub(super) running: BTreeMap<Key, (Arc<Instance>, usize)>,
    pub(super) idle: IdleTable<Idle>,
    pub(super) placement: Placement,
    /// Increases whenever another node may have run actors of this one. An entry of an earlier generation is compared with the store.
    pub(super) generation: u64,
    pub(super) tenures: Tenures,
    /// The number of a placement, and the store's clock as read during that, unless the store does not tell.
    pub(super) store_time: Option<(u64, Option<StoreTime>)>,
    rivalry: Rivalry,
}

/// This node's progress since the hosts last changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Placement {
    /// See [`Group::placement`].
    pub(super) digest: u64,
    /// Counts the changes, because a digest can return.
    pub(super) number: u64,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Changed,
    /// It has dropped the idle actors that belong elsewhere, and told the running ones to end.
    Swept,
    /// All other hosts have confirmed that they have none of this node's actors.
    Settled,
}

/// One call's use of an instance. The last one makes it idle.
pub(super) struct InUse {
    pub(super) host: Arc<Host>,
    instance: Arc<Instance>,
}

impl Host {
    pub(super) fn new(home: Home, settings: Settings, behavior: Arc<dyn Behavior>, store: Arc<dyn Store>) -> Self {
        let name = settings.protocol.name();
        let table = Table {
            running: BTreeMap::new(),
            idle: IdleTable::new(settings.idle_bytes_max, home.shared.context.rng().random()),
            placement: Placement { digest: 0, number: 0, stage: Stage::Changed },
            generation: 0,
            tenures: Tenures::default(),
            store_time: None,
            rivalry: Rivalry::default(),
        };
        let summaries = settings.has_summary.then(Summaries::default);
        let monitor = Arc::new(Monitor::new(home.shared.clone(), name, store, summaries, &home.stores));
        let meter = Meter::new(home.shared.clone());
        Self {
            sender: Arc::new(Sender::new(Client::new(home.shared.clone()), settings.protocol, monitor.clone())),
            monitor,
            intake: Intake { shared: home.shared.clone(), actor: name, meter: meter.clone() },
            meter,
            quotas: Quotas::new(settings.concurrent_handlers_max),
            watches: WatchTable::new(),
            clock_reads: SingleFlight::default(),
            deliveries: Mutex::new(Deliveries::new(settings.concurrent_handlers_max.is_some())),
            backlog: Mutex::default(),
            neighbours: Mutex::default(),
            withdrawals: Withdrawals::default(),
            task_service: settings.protocol.service_id().to_string().into(),
            group: CurrentGroup::new(&home.shared, settings.protocol.service_id()),
            warnings: Warnings::default(),
            emptied: Notify::new(),
            table: Mutex::new(table),
            home,
            settings,
            behavior,
        }
    }

    /// Returns the instance of `key` for one call, or `None` if the actor belongs elsewhere or is still ending here.
    pub(super) fn enter(self: &Arc<Self>, key: &Key) -> Option<InUse> {
        let (group, mut table) = self.table();
        if !self.is_here(&group, key) {
            return None;
        }
        let is_careful = table.rivalry.is_careful(self.is_dropped(), self.shared().context.uptime());
        let generation = (!is_careful).then_some(table.generation);
        let Table { running, idle, .. } = &mut *table;
        let (instance, calls) = running.entry(key.clone()).or_insert_with(|| {
            let id = StateId::of(self.name(), key);
            (Arc::new(Instance::new(key.clone(), id, idle.remove(key), generation)), 0)
        });
        if instance.moved.is_cancelled() {
            return None;
        }
        *calls += 1;
        Some(InUse { host: self.clone(), instance: instance.clone() })
    }

    fn leave(&self, instance: &Instance) {
        let mut table = self.table.lock().expect("no panic under this lock");
        let (_, calls) = table.running.get_mut(&instance.key).expect("an instance is listed while it has calls");
        *calls -= 1;
        if *calls > 0 {
            return;
        }
        table.running.remove(&instance.key);
        if table.running.is_empty() {
            self.emptied.notify_waiters();
        }
        let Some((idle, bytes)) = instance.to_idle() else { return };
        let displaced = table.idle.insert(instance.key.clone(), idle, bytes, self.shared().context.uptime());
        // The application's destructors must not run under the lock.
        drop(table);
        drop(displaced);
    }

    /// Returns the table, and the group as of locking it. All decisions about who runs an actor are made under this lock.
    pub(super) fn table(&self) -> (Arc<Group>, MutexGuard<'_, Table>) {
        let mut table = self.table.lock().expect("no panic under this lock");
        let group = self.group();
        if table.placement.digest != group.placement {
            let number = table.placement.number + 1;
            table.placement = Placement { digest: group.placement, number, stage: Stage::Changed };
            table.generation += 1;
            table.tenures.changed(self.shared().context.uptime(), group.clone());
            let alive = group.participants.iter().map(|participant| participant.node.clone()).collect();
            table.rivalry.observe(alive, |node| group.is(node, MemberState::Dead), self.shared().context.uptime());
        }
        (group, table)
    }

    /// Records that another node has written an actor of this one.
    pub(super) fn found_foreign_write(&self) {
        let (_, mut table) = self.table();
        table.generation += 1;
        table.rivalry.found_foreign_write(self.is_dropped(), self.shared().context.uptime());
    }

    /// Returns whether this node leaves the actors to the other side of a partition.
    pub(super) fn yields(&self) -> bool {
        self.table().1.rivalry.yields(self.is_dropped(), self.shared().context.uptime())
    }

    /// Returns whether most hosts may be running without this one.
    pub(super) fn may_be_cut_off(&self) -> bool {
        self.is_dropped() || self.table().1.rivalry.is_minority()
    }

    /// Returns whether a host that seems dead may be running this one's actors.
    pub(super) fn expects_rival(&self) -> bool {
        self.may_be_cut_off() || self.table().1.rivalry.is_careful(self.is_dropped(), self.shared().context.uptime())
    }

    /// Returns whether this node's record in etcd may have expired. The others then drop it, but it sees no change.
    fn is_dropped(&self) -> bool {
        self.shared().lifecycle.registered_until.load().is_some_and(|until| until <= Instant::now())
    }

    pub(super) fn is_here(&self, group: &Group, key: &Key) -> bool {
        let shared = self.shared();
        group.hosts(key).next() == Some(group.view.me())
            && !shared.context.services.departing.is_cancelled()
            && !shared.lifecycle.awaits_gossip(&group.view)
    }

    pub(super) fn deliveries(&self) -> MutexGuard<'_, Deliveries> {
        self.deliveries.lock().expect("no panic under this lock")
    }

    pub(super) fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().expect("no panic under this lock")
    }

    pub(super) fn neighbours(&self) -> MutexGuard<'_, Neighbours> {
        self.neighbours.lock().expect("no panic under this lock")
    }

    pub(super) fn group(&self) -> Arc<Group> {
        self.group.load(self.shared())
    }

    pub(super) fn task_id(&self, key: &Key) -> TaskId {
        TaskId { service: self.task_service.clone(), key: key.clone() }
    }

    pub(super) fn name(&self) -> &'static str {
        self.settings.protocol.name()
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.home.shared
    }
}

impl Deref for InUse {
    type Target = Instance;

    fn deref(&self) -> &Instance {
        &self.instance
    }
}

impl Clone for InUse {
    fn clone(&self) -> Self {
        let mut table = self.host.table.lock().expect("no panic under this lock");
        let (_, calls) = table.running.get_mut(&self.key).expect("an instance is listed while it has calls");
        *calls += 1;
        Self { host: self.host.clone(), instance: self.instance.clone() }
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.host.leave(&self.instance);
    }
}
