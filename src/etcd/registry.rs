//! The registry actor on etcd.
//!
//! Supervised by the node like the one that feeds and follows ledgers, with its messages. *In*:
//! claims from updater, router and scan; what its session sees below `registry/`. *Out*: the index;
//! changed keys to the balancer; work that was assigned to this node, to the updater; transactions
//! to etcd. Invariants: those of [`Claims`]; what a node found on its disk is a fact, recorded as
//! soon as etcd is there; what it is about to do (fetch a key, give one up) is an intent, and is
//! carried out only once etcd has it.
//!
//! - **etcd replaces two actors** (`wiring/coordination.rs`). A node compares its claims with what it watches, and
//!   writes the difference. That one rule covers registration, lost replies, foreign writes and data loss.
//! - **`ready` has no incarnation**, because it describes a disk, so a restart writes nothing. Clocks are reported only
//!   once a minute, because all members receive each write.
//! - **Fetches and removals wait for etcd**, so that no key is fetched that nobody can find. Pins do not: etcd only
//!   mirrors them, and only while all catalogs agree, or a lagging member would remove some.
//! - **A record in etcd proves nothing.** It becomes a member after a connection with certificates.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::{
    EtcdConfig, EtcdError, Layout, RETRY,
    claims::{Claims, Effects, IndexChange},
    connection::{Connection, Entry},
    intents::{Intent, Reply, refuse},
    session::{FeedState, News, Session},
};
use crate::{
    core::{
        events::{What, Why},
        membership::AdvertisedState,
        registry::{
            ClaimState, Freshness, IndexWriter, Versions,
            follow::{Arrival, Company},
        },
    },
    key::{Key, NodeName},
    net::wire::Ensured,
    operations::scan::scan,
    runtime::{
        lifecycle::ActorKind,
        mailbox::{Envelope, Mailbox, receives},
        ports::{
            registry::{ClaimReply, Request, Summary},
            updater::Interest,
        },
        shared::parts,
    },
};

/// Transactions under way. More do not make etcd faster, and fewer keys share one.
const WRITES_MAX: usize = 4;
/// Assigned keys that the updater has at once; the others wait in etcd.
const ASSIGNED_MAX: usize = 256;
/// Pause before work that the updater had no place for is offered again.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How long an intent waits for etcd to come back: longer than an election takes.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// From the session.
    FeedState(FeedState),
    /// A transaction over the `connections`-th connection ended.
    Written { connections: u64, keys: Vec<Key>, outcome: Result<Option<i64>, EtcdError> },
    /// The result of an assignment.
    CarriedOut { key: Key, ensured: Option<Ensured> },
    /// It is time to offer this assigned key to the updater again.
    Offer(Key),
    /// Intents have waited for etcd for long enough, unless it is back.
    LosePatience,
    /// Report again to membership that this node serves: it had not started yet.
    Serve,
}

receives!(Message: Asked(Request));

impl From<FeedState> for Message {
    fn from(told: FeedState) -> Self {
        Self::FeedState(told)
    }
}

parts! {
    /// The parts of the node used by the registry.
    pub(crate) struct Parts {
        takes: context, lookup, disk, lifecycle, events;
        asks: membership, updater, balancer;
    }
}

pub(crate) struct Arguments {
    pub(crate) parts: Parts,
    pub(crate) etcd: EtcdConfig,
    pub(crate) incarnation: u64,
}

pub(crate) struct Registry;

pub(crate) struct State {
    parts: Parts,
    myself: ActorRef<Message>,
    claims: Claims,
    index: IndexWriter,
    freshness: Freshness,
    connection: Option<Arc<dyn Connection>>,
    /// How many connections there have been.
    connections: u64,
    /// Since when writes of this node have failed or have been refused.
    away_since: Option<Instant>,
    writes: usize,
    intents: BTreeMap<Key, Intent>,
    assigned: VecDeque<Key>,
    carrying_out: BTreeSet<Key>,
    listed: bool,
    arrival: Arrival,
    renew: Arc<Notify>,
    _scan: Option<AbortOnDropHandle<()>>,
    _session: AbortOnDropHandle<()>,
}

impl Actor for Registry {
    type Msg = Message;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, myself: ActorRef<Message>, args: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { parts, etcd, incarnation } = args;
        let scan = scan(&parts.context, &parts.disk, Mailbox::of(&myself));
        let layout = Layout::new(&etcd.prefix);
        let renew = Arc::new(Notify::new());
        let session = Session::new(&parts.context.name, etcd, layout.clone(), myself.clone(), renew.clone());
        let mut claims = Claims::new(parts.context.name.clone(), incarnation, layout);
        if parts.context.provider.is_none() {
            claims.mark_scanned();
        }
        Ok(State {
            claims,
            index: parts.lookup.write_index(),
            freshness: Freshness::default(),
            connection: None,
            connections: 0,
            away_since: Some(Instant::now()),
            writes: 0,
            intents: BTreeMap::new(),
            assigned: VecDeque::new(),
            carrying_out: BTreeSet::new(),
            listed: false,
            arrival: Arrival::default(),
            renew,
            _scan: scan,
            _session: AbortOnDropHandle::new(parts.context.tasks.spawn(session.run())),
            myself,
            parts,
        })
    }

    async fn handle(
        &self,
        _myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Asked(asked) => state.asked(asked.open()),
            Message::FeedState(FeedState { news, taken }) => {
                state.learn(news);
                let _ = taken.send(());
            }
            Message::Written { connections, keys, outcome } => state.written(connections, keys, outcome),
            Message::CarriedOut { key, ensured } => state.carried_out(key, ensured.as_ref()),
            Message::Offer(key) => state.assigned.push_back(key),
            Message::LosePatience => state.lose_patience(),
            Message::Serve => state.consider_serving(),
        }
        state.carry_out();
        state.write();
        Ok(())
    }
}

impl State {
    fn asked(&mut self, request: Request) {
        match request {
            Request::Claim { key, state, why, reply } => self.claim(key, state, why, reply),
            Request::Release { key, why, reply } => self.release(&key, why, reply),
            Request::WithdrawFetching(key) => {
                for key in key.map_or_else(|| self.claims.own_in(&ClaimState::Fetching), |key| vec![key]) {
                    if self.claims.claim(&key) == Some(&ClaimState::Fetching) {
                        self.set(&key, None, Why::Missing);
                    }
                }
            }
            Request::Found { keys, reply } => {
                for (key, state) in keys {
                    // What an update claimed meanwhile is newer than what the scan has read.
                    if !matches!(self.claims.claim(&key), Some(ClaimState::Ready(_))) {
                        self.claim(key, state, Why::Scanned, None);
                    }
                }
                let _ = reply.send(());
            }
            Request::Versions { key, peers, reply } => drop(reply.send(self.versions(&key, &peers))),
            Request::ScanEnded => self.scan_ended(),
            Request::MembersChanged => self.members_changed(),
            Request::Keys { which, after, prefix, limit, reply } => {
                let _ = reply.send(which.of(&self.index, after.as_ref(), &prefix, limit));
            }
            Request::Summarize(reply) => drop(reply.send(self.summarize())),
        }
    }

    fn learn(&mut self, news: News) {
        match news {
            News::ListingBegins => self.claims.begin_listing(),
            News::Listed(entries) => self.take_in(&entries),
            News::ListingEnds(revision) => {
                let gone = self.claims.end_listing(revision);
                self.apply(gone);
                self.listed = true;
                self.settle_intents();
            }
            News::Watching(connection) => {
                debug!("watching the registry in etcd");
                // The session may report one connection twice. The answers to its writes still count then.
                self.connections += u64::from(self.connection.replace(connection).is_none());
                self.consider_serving();
            }
            News::Changed(entries, revision) => {
                self.take_in(&entries);
                self.claims.reached(revision);
                self.settle_intents();
            }
            News::Broken(error) => self.broken(&error),
        }
    }

    fn claim(&mut self, key: Key, claim: ClaimState, why: Why, reply: Option<ClaimReply>) {
        let key = self.index.interned(key);
        match reply {
            Some(reply) if claim == ClaimState::Fetching => self.intend(&key, Some(claim), why, Reply::Claim(reply)),
            reply => {
                self.note(&key, Some(claim), why);
                if let Some(reply) = reply {
                    let _ = reply.send(Ok(()));
                }
            }
        }
    }

    fn release(&mut self, key: &Key, why: Why, reply: Option<oneshot::Sender<()>>) {
        match reply {
            Some(reply) => self.intend(key, None, why, Reply::Release(reply)),
            None => self.note(key, None, why),
        }
    }

    /// Makes a change that takes effect once etcd has it, unless etcd is away for too long.
    fn intend(&mut self, key: &Key, claim: Option<ClaimState>, why: Why, reply: Reply) {
        if self.is_out_of_patience() {
            refuse(vec![reply], &self.trouble());
            return;
        }
        let before = self.claims.claim(key).cloned();
        self.set(key, claim, why);
        let intent = self.intents.entry(key.clone()).or_insert(Intent { before, replies: Vec::new() });
        intent.replies.push(reply);
        self.settle_intent(key);
    }

    fn is_out_of_patience(&self) -> bool {
        self.away_since.is_some_and(|since| since.elapsed() >= TIMEOUT)
    }

    /// Why nothing can be recorded now.
    fn trouble(&self) -> String {
        self.parts.lifecycle.degraded_reason().unwrap_or_else(|| "etcd has not been reached yet".into())
    }

    /// Records a fact. An intent that fails later does not undo it.
    fn note(&mut self, key: &Key, claim: Option<ClaimState>, why: Why) {
        if let Some(intent) = self.intents.get_mut(key) {
            intent.before.clone_from(&claim);
        }
        self.set(key, claim, why);
    }

    fn set(&mut self, key: &Key, claim: Option<ClaimState>, why: Why) {
        let claim = claim.map(|claim| self.freshness.news(key, claim, self.claims.claim(key)));
        if self.claims.set(key, claim.clone()) {
            let before = self.parts.lookup.own_claim(key);
            self.index.set(key, &self.parts.context.name, claim.as_ref().map(ClaimState::tag));
            self.parts.events.note_claim(key, before, claim.as_ref(), why);
            self.judge(key);
            self.parts.balancer.keys_changed(vec![key.clone()]);
        }
    }

    fn scan_ended(&mut self) {
        self.claims.mark_scanned();
        self.parts.disk.scanned.store(true, Ordering::Release);
        self.parts.events.note(&What::Scanned(self.parts.disk.scan_found.load(Ordering::Acquire)));
        self.parts.balancer.sweep();
    }

    fn members_changed(&mut self) {
        let view = self.parts.lookup.view.snapshot();
        let others = view.members().filter(|member| member.name != self.parts.context.name);
        let changes = self.claims.members(others.map(|member| (member.name.clone(), member.incarnation)).collect());
        self.apply(changes);
        // A node that has a newer version is back, or gone.
        let differing = self.freshness.differing().into_iter();
        let changed: Vec<Key> = differing.filter(|key| self.judge(key)).collect();
        if !changed.is_empty() {
            self.parts.balancer.keys_changed(changed);
        }
    }

    /// Finds out which copies of `key` are stale. Returns whether that changed.
    fn judge(&mut self, key: &Key) -> bool {
        let view = self.parts.lookup.view.snapshot();
        let Self { index, freshness, claims, .. } = self;
        freshness.judge(index, key, |name| view.is_alive(name), |name| claims.copy(name, key))
    }

    fn versions(&self, key: &Key, peers: &[NodeName]) -> Versions {
        Versions::of(&self.parts.lookup.holders(key), peers, |name| self.claims.copy(name, key))
    }

    fn take_in(&mut self, entries: &[Entry]) {
        let mut effects = Effects::default();
        for entry in entries {
            self.claims.take_in(entry, |key| self.index.interned(key), &mut effects);
        }
        self.apply(effects.changes);
        for key in effects.assigned {
            info!(%key, "assigned to this node through etcd");
            self.assigned.push_back(key);
        }
    }

    fn apply(&mut self, changes: Vec<IndexChange>) {
        if changes.is_empty() {
            return;
        }
        for (key, node, state) in &changes {
            self.index.set(key, node, *state);
            self.judge(key);
        }
        let keys = changes.into_iter().map(|(key, ..)| key).collect();
        self.parts.balancer.keys_changed(keys);
    }

    fn settle_intents(&mut self) {
        let settled: Vec<Key> = self.intents.keys().filter(|key| self.claims.is_recorded(key)).cloned().collect();
        for key in settled {
            self.settle_intent(&key);
        }
    }

    fn settle_intent(&mut self, key: &Key) {
        if !self.claims.is_recorded(key) {
            return;
        }
        for reply in self.intents.remove(key).map(|intent| intent.replies).unwrap_or_default() {
            match reply {
                Reply::Claim(reply) => drop(reply.send(Ok(()))),
                Reply::Release(reply) => drop(reply.send(())),
            }
        }
    }

    /// Withdraws the changes that etcd has not got.
    fn lose_patience(&mut self) {
        if !self.is_out_of_patience() {
            return;
        }
        let trouble = self.trouble();
        for (key, Intent { before, replies }) in std::mem::take(&mut self.intents) {
            self.set(&key, before, Why::Found);
            refuse(replies, &trouble);
        }
    }

    fn broken(&mut self, error: &EtcdError) {
        if self.parts.lifecycle.set_degraded(ActorKind::Registry, Some(error.to_string())) {
            warn!(%error, "cannot write claims to etcd; serving from the last known state");
        }
        self.connection = None;
        self.writes = 0;
        self.claims.disconnected();
        self.away_since.get_or_insert_with(Instant::now);
        self.myself.send_after(TIMEOUT, || Message::LosePatience);
    }

    /// Writes what etcd does not have yet.
    fn write(&mut self) {
        while self.writes < WRITES_MAX {
            let Some(connection) = &self.connection else { return };
            let Some((keys, writes)) = self.claims.next_batch() else { break };
            self.writes += 1;
            let connection = connection.clone();
            let connections = self.connections;
            let myself = self.myself.clone();
            self.parts.context.spawn(async move {
                let outcome = connection.write(&writes).await;
                let _ = myself.send_message(Message::Written { connections, keys, outcome });
            });
        }
        // Nothing is waiting to be refused.
        if self.writes == 0 && self.away_since.take().is_some() {
            self.parts.lifecycle.set_degraded(ActorKind::Registry, None);
            info!("etcd has all claims of this node");
        }
    }

    fn written(&mut self, connections: u64, keys: Vec<Key>, outcome: Result<Option<i64>, EtcdError>) {
        if connections != self.connections || self.connection.is_none() {
            // It used a connection that was given up. The watch will show whether it was carried
            // out.
            return;
        }
        self.writes -= 1;
        match outcome {
            Ok(revision) => {
                self.claims.written(keys, revision);
                self.settle_intents();
            }
            Err(error) => {
                self.broken(&error);
                self.renew.notify_one();
            }
        }
    }

    /// Hands assigned keys to the updater, a bounded number at a time.
    fn carry_out(&mut self) {
        while self.carrying_out.len() < ASSIGNED_MAX {
            let Some(key) = self.assigned.pop_front() else { return };
            if self.carrying_out.contains(&key) {
                // Assigned again meanwhile: it will be updated once more.
                self.offer_later(key);
                continue;
            }
            let held = matches!(self.claims.claim(&key), Some(ClaimState::Ready(_)));
            self.carrying_out.insert(key.clone());
            let updater = &self.parts.updater;
            // Requested now, in the order in which they were assigned.
            let ensured = if held {
                updater.join_refresh(key.clone(), Vec::new())
            } else {
                updater.join(key.clone(), Interest::default())
            };
            let myself = self.myself.clone();
            self.parts.context.spawn(async move {
                let _ = myself.send_message(Message::CarriedOut { key, ensured: ensured.await.ok() });
            });
        }
    }

    fn carried_out(&mut self, key: Key, ensured: Option<&Ensured>) {
        self.carrying_out.remove(&key);
        let unresolved =
            matches!(ensured, None | Some(Ensured::Failed { .. } | Ensured::Later { .. } | Ensured::Pending));
        if unresolved && self.claims.claim(&key).is_none() {
            debug!(%key, ?ensured, "cannot update an assigned key; retrying");
            self.offer_later(key);
        } else {
            self.claims.done_with(&key);
        }
    }

    fn offer_later(&self, key: Key) {
        self.myself.send_after(RETRY_BACKOFF, || Message::Offer(key));
    }

    /// A joining node serves once it knows what the others hold.
    fn consider_serving(&mut self) {
        if self.arrival.is_due(|| Company::Others { told: self.listed }) {
            // Membership is started after this actor, and etcd may be quicker.
            match self.parts.membership.announce(AdvertisedState::Serving) {
                Ok(()) => self.arrival.announced(),
                Err(_) => drop(self.myself.send_after(RETRY, || Message::Serve)),
            }
        }
    }

    fn summarize(&self) -> Summary {
        let view = self.parts.lookup.view.load();
        let (ready, fetching) = self.claims.count(|name| view.is_alive(name));
        Summary {
            ready,
            fetching,
            stale: self.freshness.stale(&self.parts.lookup.index, |name| view.is_alive(name)),
            caught_up: self.listed,
            published: self.claims.is_idle(),
            ..Summary::default()
        }
    }
}
