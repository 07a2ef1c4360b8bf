//! This node's lifecycle: joined, degraded, leaving.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use super::{
    access_files::AccessFiles, certificates::Certificates, context::Context, peers::Peers, saved_roster::RosterRecord,
};
use crate::{
    core::membership::{Explained, Joining, Newcomer, Roster, SeedStatus, View},
    key::NodeName,
    net::wire::HelloRefusal,
    util::published::Published,
};

/// The actors of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub enum ActorKind {
    Membership,
    Registry,
    Balancer,
    Updater,
    Router,
    Catalog,
    Refresher,
}

/// What a node that drains has to hand over.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handover {
    /// The node's uptime when it began.
    pub(crate) began: Duration,
    /// The most keys that only it had since then.
    pub(crate) keys: u64,
    pub(crate) remaining: u64,
    pub(crate) unchecked: u64,
    /// What other nodes had copied from it before, in bytes.
    pub(crate) copied_before: u64,
}

/// The stages of one node's life.
pub(crate) struct Lifecycle {
    context: Arc<Context>,
    peers: Arc<Peers>,
    /// The configured seeds, and whether they answered the last time. With etcd, the members that it has yet to meet.
    pub(crate) seeds: Published<Vec<SeedStatus>>,
    /// Whether this node has joined its cluster since the process began; never reset.
    joined: watch::Sender<bool>,
    newcomer: Mutex<Newcomer>,
    /// Whether this node has been ready since the process began; never reset.
    pub(crate) ready: watch::Sender<bool>,
    /// The members whose pins and deny rules this node has taken over before that.
    synced_with: Mutex<BTreeSet<NodeName>>,
    /// Whether this node is disposable, and has been its own only seed for long enough to start alone.
    pub(crate) is_sole_replica: AtomicBool,
    /// With etcd, until when this node's record is certain to exist. After that, others may drop the node without its knowledge.
    pub(crate) registered_until: Published<Option<Instant>>,
    pub(crate) saved_roster: RosterRecord,
    pub(crate) certificates: Certificates,
    pub(crate) access_files: AccessFiles,
    /// The keys of which a graceful stop has left no copy on a node that stays.
    pub(crate) keys_not_handed_off: AtomicU64,
    /// Whether this node leaves for good: it takes no keys and drops none.
    pub(crate) draining: AtomicBool,
    /// The progress of the drain.
    pub(crate) handover: Published<Option<Handover>>,
    /// Whether it is stopping for a restart. It then takes no keys and drops none either.
    pub(crate) leaving: AtomicBool,
    /// An incarnation of this node that others know, if its own is older.
    pub(crate) known_incarnation: AtomicU64,
    /// For each actor, the reason why it is degraded.
    degraded: Mutex<BTreeMap<ActorKind, String>>,
    /// How often each actor failed and was started again.
    restarts: Mutex<BTreeMap<ActorKind, u64>>,
}

impl Lifecycle {
    pub(crate) fn new(context: Arc<Context>, peers: Arc<Peers>, seeds: Vec<SeedStatus>) -> Self {
        Self {
            newcomer: Newcomer::new(&context.config.seeds).into(),
            ready: watch::Sender::new(false),
            synced_with: Mutex::default(),
            is_sole_replica: AtomicBool::new(false),
            registered_until: Published::new(None),
            saved_roster: RosterRecord::new(context.clone()),
            certificates: Certificates::new(context.world.clone()),
            access_files: AccessFiles::default(),
            keys_not_handed_off: AtomicU64::new(0),
            context,
            peers,
            seeds: Published::new(seeds),
            joined: watch::Sender::new(false),
            draining: AtomicBool::new(false),
            handover: Published::new(None),
            leaving: AtomicBool::new(false),
            known_incarnation: AtomicU64::new(0),
            degraded: Mutex::default(),
            restarts: Mutex::default(),
        }
    }

    /// Records that `actor` failed and is started again.
    pub(crate) fn note_restart(&self, actor: ActorKind) {
        *self.restarts.lock().expect("no panic under this lock").entry(actor).or_default() += 1;
    }

    /// How often `actor` failed and was started again.
    pub(crate) fn restarts(&self, actor: ActorKind) -> u64 {
        self.restarts.lock().expect("no panic under this lock").get(&actor).copied().unwrap_or_default()
    }

    /// Why this node is degraded, in words.
    pub(crate) fn degraded_reason(&self) -> Option<String> {
        let degraded = self.degraded.lock().expect("no panic under this lock");
        // One cause often stops several.
        let distinct: BTreeSet<&str> = degraded.values().map(String::as_str).collect();
        (!distinct.is_empty()).then(|| distinct.into_iter().collect::<Vec<_>>().join("; "))
    }

    /// Sets or clears the reason why this actor is degraded. Returns whether that is a change.
    pub(crate) fn set_degraded(&self, actor: ActorKind, reason: Option<String>) -> bool {
        let mut degraded = self.degraded.lock().expect("no panic under this lock");
        match reason {
            Some(reason) => degraded.insert(actor, reason.clone()) != Some(reason),
            None => degraded.remove(&actor).is_some(),
        }
    }

    /// Checks with the members in `view` whether this node has joined: also with the published
    /// ones, because its clock may be right now.
    pub(crate) fn note_members(&self, view: &View) {
        if !*self.joined.borrow() && self.lacking(view).is_empty() {
            tracing::info!(members = view.alive().count(), "joined");
            self.joined.send_replace(true);
            self.context.services.is_newcomer.store(false, Ordering::Release);
        }
    }

    /// Whether this node has joined its cluster: it met another member if it has seeds, and as many
    /// members as it expects. Members that it loses later do not count.
    pub(crate) fn joined(&self) -> watch::Receiver<bool> {
        self.joined.subscribe()
    }

    /// Saves the list of members if it has changed. `view` is its latest view.
    pub(crate) fn save_roster(&self, roster: &mut Roster, view: &View) {
        let has_peer = view.alive().any(|member| member.name != *view.me() && !member.observer);
        let is_ready = *self.ready.borrow();
        self.saved_roster.update(roster, is_ready && has_peer);
    }

    /// Records that this node's catalog has all that `member` had.
    pub(crate) fn note_synced(&self, member: &NodeName) {
        if !*self.ready.borrow() {
            self.synced_with.lock().expect("no panic under this lock").insert(member.clone());
        }
    }

    pub(crate) fn synced_with(&self) -> BTreeSet<NodeName> {
        self.synced_with.lock().expect("no panic under this lock").clone()
    }

    /// Explains why this node has not joined its cluster, according to `view`.
    pub(crate) fn lacking(&self, view: &View) -> Vec<Explained> {
        let rejection = self.peers.net.certificate_rejection(self.context.world.unix_ms());
        let seeds = &self.seeds.load();
        let alive = view.alive().count();
        let expected = self.context.config.expect_members;
        let is_disposable = self.context.services.announced.is_disposable;
        let is_sole_replica = self.is_sole_replica.load(Ordering::Acquire);
        let mut lacking = Joining { seeds, alive, expected, rejection, is_disposable, is_sole_replica }.lacking();
        lacking.extend(self.lacking_as_newcomer(view));
        lacking
    }

    /// Returns what this node knows about the addresses of its seeds, unless it is no newcomer.
    pub(crate) fn newcomer(&self) -> Option<MutexGuard<'_, Newcomer>> {
        let is_newcomer = self.context.services.is_newcomer.load(Ordering::Acquire);
        is_newcomer.then(|| self.newcomer.lock().expect("no panic under this lock"))
    }

    /// Returns whether this node knows only newcomers, and waits for another address of its seeds.
    pub(crate) fn is_among_newcomers(&self, view: &View) -> bool {
        self.lacking_as_newcomer(view).is_some()
    }

    fn lacking_as_newcomer(&self, view: &View) -> Option<Explained> {
        self.newcomer()?.lacking(self.context.uptime(), view)
    }

    /// Returns whether `view` probably lacks the cluster: a seed has answered but no member is known yet, or only newcomers are.
    pub(crate) fn awaits_gossip(&self, view: &View) -> bool {
        if *self.joined.borrow() {
            return false;
        }
        let seems_alone = view.alive().count() <= 1 && self.seeds.load().iter().any(|seed| seed.answers);
        seems_alone || self.is_among_newcomers(view)
    }

    /// Returns the error for requests at a node that has reached none of its seeds.
    pub(crate) fn why_not_joined(&self, view: &View) -> Option<String> {
        let seeds = self.seeds.load();
        if self.context.services.announced.is_disposable
            && *self.joined.borrow()
            && seeds.iter().all(SeedStatus::is_self)
        {
            return None;
        }
        (!seeds.is_empty() && view.alive().count() <= 1 && seeds.iter().all(|seed| !seed.answers))
            .then(|| self.not_joined(view))
    }

    /// Returns why this node must not act for its whole cluster: it has seeds, has met no member, and may not start alone.
    pub(crate) fn why_alone(&self, view: &View) -> Option<String> {
        if *self.joined.borrow() || *self.ready.borrow() || view.alive().count() > 1 {
            return None;
        }
        let has_seeds = !self.seeds.load().is_empty() && !self.is_sole_replica.load(Ordering::Acquire);
        has_seeds.then(|| self.not_joined(view))
    }

    fn not_joined(&self, view: &View) -> String {
        let lacking = Vec::from_iter(self.lacking(view).into_iter().map(|(_, text)| text)).join(" and ");
        format!("this node has not reached its cluster; check the seeds and the cluster key. It needs {lacking}")
    }

    /// Fails if others know a later start of this node: its disk was lost and its clock set back.
    /// It then has to start again with a later incarnation, or the others ignore it.
    pub(crate) fn check_incarnation(&self, own: u64) -> Result<(), String> {
        let known = match &*self.peers.net.refusals().borrow() {
            Some(HelloRefusal::Outdated { incarnation, .. }) if *incarnation >= own => *incarnation,
            _ => return Ok(()),
        };
        self.known_incarnation.fetch_max(known, Ordering::AcqRel);
        Err(format!("others know incarnation {known} of this node, which has {own}"))
    }

    /// Whether this node takes no keys and drops none, because it is about to go.
    pub(crate) fn is_on_its_way_out(&self) -> bool {
        self.draining.load(Ordering::Acquire) || self.leaving.load(Ordering::Acquire)
    }
}
