//! The registry actor: owns this node's ledger, follows every other node's, keeps the index.
//!
//! Supervised by the node. A failure restarts all actors under a new incarnation, with an empty ledger and a new scan,
//! because a version must never be reused. *In*: claims from the updater, the router and the scan; views and ledger
//! digests from membership; deltas from feeds and pulls. *Out*: the index; changed keys to the balancer; deltas to
//! followers.
//!
//! ```text
//!   live member appears --> follow task: position? -> feed -> Received, Received, ... (again after a broken feed)
//!   a mark stays ahead  --> pull from another member: A's claims reach C through B when A and C cannot talk
//!   a member is gone    --> the same, now and then:   its last changes reach all members, also later ones
//!   a node is only reported dead --> the same; its keys count once it is listed
//! ```

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{rngs::StdRng, seq::IndexedRandom};
use tokio::{sync::oneshot, task::yield_now};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, error, warn};

use crate::{
    core::{
        events::{What, Why},
        membership::{AdvertisedState, LedgerDigest, View},
        registry::{
            ClaimState, Copied, Delta, Freshness, HolderState, Incarnation, IndexChange, IndexWriter, LedgerOptions,
            LedgerWriter, Position, Replica, Replicas, Versions,
            follow::{Arrival, Company, Following, Steps, relays, to_follow},
        },
    },
    key::{Key, NodeName},
    operations::{
        pull::{follow, pull_through},
        scan::scan,
    },
    runtime::{
        Context,
        gossip::SharedMark,
        mailbox::{Envelope, Mailbox, receives},
        ports::{
            ledgers,
            registry::{ClaimReply, Request, Summary},
        },
        shared::parts,
    },
};

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// A request from gossip or from a stream of another node.
    OfLedgers(Envelope<ledgers::Request>),
    /// A pull of this member's ledger from another one has ended.
    Pulled(NodeName),
}

receives!(Message: Asked(Request), OfLedgers(ledgers::Request));

parts! {
    /// The parts of the node used by the registry.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, events;
        asks: membership, ledgers, balancer;
    }
}

pub(crate) struct Arguments {
    pub(crate) parts: Parts,
    pub(crate) incarnation: u64,
    pub(crate) mark: Arc<SharedMark>,
}

pub(crate) struct Registry;

pub(crate) struct State {
    parts: Parts,
    writer: LedgerWriter,
    index: IndexWriter,
    replicas: Replicas,
    freshness: Freshness,
    follows: BTreeMap<NodeName, (u64, AbortOnDropHandle<()>)>,
    following: Following,
    arrival: Arrival,
    mismatches: u64,
    mark: Arc<SharedMark>,
    rng: StdRng,
    _scan: Option<AbortOnDropHandle<()>>,
}

impl Actor for Registry {
    type Msg = Message;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, myself: ActorRef<Message>, args: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { parts, incarnation, mark } = args;
        let scan = scan(&parts.context, &parts.disk, Mailbox::of(&myself));
        let mut state = State {
            writer: LedgerWriter::new(Incarnation(incarnation), options(&parts.context)),
            index: parts.lookup.write_index(),
            replicas: Replicas::new(options(&parts.context)),
            freshness: Freshness::default(),
            follows: BTreeMap::new(),
            following: Following::default(),
            arrival: Arrival::default(),
            mismatches: 0,
            mark,
            rng: parts.context.rng(),
            _scan: scan,
            parts,
        };
        if state.parts.context.provider.is_none() {
            state.writer.mark_scanned();
        }
        state.advanced();
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Asked(asked) => state.asked(asked.open(), &myself).await,
            Message::OfLedgers(asked) => state.asked_of_ledgers(asked.open(), &myself).await,
            Message::Pulled(name) => state.following.pull_ended(&name),
        }
        Ok(())
    }
}

impl State {
    async fn asked(&mut self, request: Request, myself: &ActorRef<Message>) {
        match request {
            Request::Claim { key, state: claim, why, reply } => self.claim(&key, claim, why, reply),
            Request::Release { key, why, reply } => self.release(&key, why, reply),
            Request::WithdrawFetching(key) => self.withdraw_fetching(key),
            Request::Found { keys, reply } => {
                self.found(keys, reply);
                yield_now().await;
            }
            Request::Versions { key, peers, reply } => drop(reply.send(self.versions(&key, &peers))),
            Request::ScanEnded => self.scan_ended(),
            Request::MembersChanged => self.members_changed(myself).await,
            Request::Keys { which, after, prefix, limit, reply } => {
                let _ = reply.send(which.of(&self.index, after.as_ref(), &prefix, limit));
            }
            Request::Summarize(reply) => drop(reply.send(self.summarize())),
        }
    }

    async fn asked_of_ledgers(&mut self, request: ledgers::Request, myself: &ActorRef<Message>) {
        match request {
            ledgers::Request::MarksSeen(marks) => self.marks_seen(marks, myself).await,
            ledgers::Request::Received { node, delta, reply } => {
                let _ = reply.send(self.received(&node, *delta));
                yield_now().await;
            }
            ledgers::Request::DeltaSince { node, position, reply } => {
                self.delta_since(node, &position, reply);
                yield_now().await;
            }
            ledgers::Request::PositionOf { node, reply } => drop(reply.send(self.position_of(&node))),
            ledgers::Request::PresumptionOf { node, reply } => {
                let _ = reply.send(self.replicas.get(&node).and_then(Replica::presumption));
            }
            ledgers::Request::PresumedFor { node, other, after, reply } => {
                let limit = self.parts.context.limits.delta_changes;
                let keys = self.replicas.get(&node).map(|replica| replica.presumed_for(other, after.as_ref(), limit));
                let _ = reply.send(keys.unwrap_or_default());
            }
            ledgers::Request::Presume { node, asked, keys, reply } => {
                let keys = keys.into_iter().map(|(key, version)| (self.index.interned(key), version)).collect();
                let changes = self.replicas.presume(&node, asked, keys);
                self.index_changes(&node, changes);
                let _ = reply.send(());
                yield_now().await;
            }
        }
    }

    fn claim(&mut self, key: &Key, claim: ClaimState, why: Why, reply: Option<ClaimReply>) {
        let key = self.index.interned(key.clone());
        let known = self.writer.ledger().claim(&key).map(|(_, known)| known);
        let claim = self.freshness.news(&key, claim, known.as_ref());
        if self.writer.set(&key, claim.clone()).is_some() {
            self.changed_own(&key, Some(&claim), why);
        }
        if let Some(reply) = reply {
            let _ = reply.send(Ok(()));
        }
    }

    fn release(&mut self, key: &Key, why: Why, reply: Option<oneshot::Sender<()>>) {
        if self.writer.remove(key).is_some() {
            self.changed_own(key, None, why);
        }
        if let Some(reply) = reply {
            let _ = reply.send(());
        }
    }

    fn changed_own(&mut self, key: &Key, after: Option<&ClaimState>, why: Why) {
        let before = self.parts.lookup.own_claim(key);
        self.index.set(key, &self.parts.context.name, after.map(ClaimState::tag));
        self.parts.events.note_claim(key, before, after, why);
        self.judge(key);
        self.advanced();
        self.parts.balancer.keys_changed(vec![key.clone()]);
    }

    /// Finds out which copies of `key` are stale. Returns whether that changed.
    fn judge(&mut self, key: &Key) -> bool {
        let Self { parts, index, freshness, replicas, writer, .. } = self;
        let copy_of = |name: &NodeName| copy_of(&parts.context.name, writer, replicas, name, key);
        freshness.judge(index, key, |name| parts.lookup.view.load().is_alive(name), copy_of)
    }

    fn versions(&self, key: &Key, peers: &[NodeName]) -> Versions {
        let me = &self.parts.context.name;
        let copy_of = |name: &NodeName| copy_of(me, &self.writer, &self.replicas, name, key);
        Versions::of(&self.parts.lookup.holders(key), peers, copy_of)
    }

    /// Notifies gossip and the feeds that this node's ledger has grown.
    fn advanced(&self) {
        let ledger = self.writer.ledger();
        self.mark.store(LedgerDigest { version: ledger.version().0, digest: ledger.digest() });
        self.parts.gossip.ledger_version.send_replace((ledger.incarnation().0, ledger.version().0));
    }

    /// Withdraws the claim of `Fetching` of this key, or all of them.
    fn withdraw_fetching(&mut self, only: Option<Key>) {
        let ledger = self.writer.ledger();
        let fetching: Vec<Key> = match only {
            Some(key) if ledger.claim(&key).is_some_and(|(_, state)| state == ClaimState::Fetching) => vec![key],
            Some(_) => Vec::new(),
            None => {
                let fetching = ledger.claims().filter(|(_, _, state)| *state == ClaimState::Fetching);
                fetching.map(|(key, ..)| key.clone()).collect()
            }
        };
        for key in fetching {
            self.release(&key, Why::Missing, None);
        }
    }

    fn found(&mut self, keys: Vec<(Key, ClaimState)>, reply: oneshot::Sender<()>) {
        // A key with a pending forget is still on disk, but the node no longer offers it.
        for (key, state) in keys {
            // What an update claimed meanwhile is newer than what the scan has read.
            let is_claimed = self.parts.lookup.own_claim(&key).is_some_and(HolderState::is_there);
            if !is_claimed && !self.parts.lookup.policy.standing(&key).pending {
                self.claim(&key, state, Why::Scanned, None);
            }
        }
        let _ = reply.send(());
    }

    fn scan_ended(&mut self) {
        self.writer.mark_scanned();
        self.advanced();
        self.parts.disk.scanned.store(true, Ordering::Release);
        self.parts.events.note(&What::Scanned(self.writer.ledger().len()));
        self.parts.balancer.sweep();
    }

    /// Follows every live member that can hold keys, and no other node.
    async fn members_changed(&mut self, myself: &ActorRef<Message>) {
        let view = self.parts.lookup.view.snapshot();
        let wanted = to_follow(&view);
        self.follows.retain(|name, (incarnation, task)| wanted.get(name) == Some(incarnation) && !task.is_finished());
        for (name, incarnation) in wanted {
            if !self.follows.contains_key(name) {
                let task = follow(self.parts.peers.clone(), name.clone(), Mailbox::of(myself));
                let task = AbortOnDropHandle::new(self.parts.context.tasks.spawn(task));
                self.follows.insert(name.clone(), (incarnation, task));
            }
        }
        self.drop_non_members(&view).await;
        self.index_listed(&view).await;
        // A node that has a newer version is back, or gone.
        let differing = self.freshness.differing().into_iter();
        let changed: Vec<Key> = differing.filter(|key| self.judge(key)).collect();
        if !changed.is_empty() {
            self.parts.balancer.keys_changed(changed);
        }
    }

    /// Drops the ledgers of nodes that membership no longer remembers.
    async fn drop_non_members(&mut self, view: &View) {
        for name in self.replicas.strangers(view) {
            self.drop_replica(&name).await;
        }
    }

    /// Adds to the index what is known of nodes that were only reported dead and are members now.
    async fn index_listed(&mut self, view: &View) {
        for (name, changes) in self.replicas.count_listed(view) {
            for part in changes.chunks(self.parts.context.limits.delta_changes) {
                self.index_changes(&name, part.to_vec());
                yield_now().await;
            }
        }
    }

    /// Drops a ledger replica, and reports the changed keys in batches.
    async fn drop_replica(&mut self, name: &NodeName) {
        let Some(replica) = self.replicas.remove(name) else { return };
        let mut keys = replica.states().map(|(key, _)| key.clone());
        loop {
            let part: Vec<Key> = keys.by_ref().take(self.parts.context.limits.delta_changes).collect();
            if part.is_empty() {
                break;
            }
            for key in &part {
                self.index.set(key, name, None);
                self.judge(key);
            }
            // No node may have these keys now, so a sweep would not look at them.
            self.parts.balancer.keys_changed(part);
            yield_now().await;
        }
    }

    async fn marks_seen(&mut self, marks: Vec<(NodeName, u64, LedgerDigest)>, myself: &ActorRef<Message>) {
        let view = self.parts.lookup.view.snapshot();
        let Steps { pull, start_over } = self.following.marks_seen(marks, &view, |name| self.replicas.known(name));
        for name in pull {
            self.pull(name, myself);
        }
        for name in start_over {
            self.start_over(&name, myself).await;
        }
        self.consider_serving();
    }

    /// Pulls a ledger again from the start after a digest mismatch, which indicates a bug.
    async fn start_over(&mut self, name: &NodeName, myself: &ActorRef<Message>) {
        error!(member = %name, "the replica of this member's ledger does not match its digest; pulling it again");
        self.mismatches += 1;
        self.drop_replica(name).await;
        self.follows.remove(name);
        self.members_changed(myself).await;
    }

    /// Asks a random other member for its copy of `name`'s ledger.
    fn pull(&mut self, name: NodeName, myself: &ActorRef<Message>) {
        let others = relays(&self.parts.lookup.view.load(), &name);
        let Some(relay) = others.choose(&mut self.rng).cloned() else {
            self.following.pull_ended(&name);
            return;
        };
        let parts = self.parts.clone();
        let myself = myself.clone();
        self.parts.context.spawn(async move {
            if let Err(error) = pull_through(&parts.peers, &parts.ledgers, &name, &relay).await {
                debug!(member = %name, %relay, %error, "pull failed");
            }
            let _ = myself.send_message(Message::Pulled(name));
        });
    }

    /// Applies a delta of the ledger of `node`. Returns whether it continues the replica.
    fn received(&mut self, node: &NodeName, mut delta: Delta) -> bool {
        let view = self.parts.lookup.view.load();
        if view.member(node).is_none() && !view.reported_dead().contains(node) {
            // The member was forgotten while this delta was in flight.
            return false;
        }
        for change in &mut delta.changes {
            change.key = self.index.interned(change.key.clone());
        }
        let applied = self.replicas.apply(&view, node, delta);
        let fits = applied.is_ok();
        match applied {
            Ok(changes) if !changes.is_empty() => self.index_changes(node, changes),
            Ok(_) => {}
            Err(error) => debug!(member = %node, %error, "rejected a ledger delta"),
        }
        self.consider_serving();
        fits
    }

    fn index_changes(&mut self, node: &NodeName, changes: Vec<IndexChange>) {
        for IndexChange { key, after } in &changes {
            self.index.set(key, node, *after);
            self.judge(key);
        }
        let keys = changes.into_iter().map(|change| change.key).collect();
        self.parts.balancer.keys_changed(keys);
    }

    fn delta_since(&self, node: Option<NodeName>, position: &Position, reply: oneshot::Sender<Option<Delta>>) {
        let ledger = match &node {
            Some(name) if *name != self.parts.context.name => self.replicas.get(name).map(Replica::ledger),
            _ => Some(self.writer.ledger()),
        };
        let _ =
            reply.send(ledger.and_then(|ledger| ledger.delta_since(position, self.parts.context.limits.delta_changes)));
    }

    fn position_of(&self, node: &NodeName) -> Position {
        self.replicas.get(node).map(|replica| replica.ledger().position()).unwrap_or_default()
    }

    fn is_caught_up(&self) -> bool {
        self.following.is_caught_up(|name| self.replicas.known(name))
    }

    /// Moves a joining node to serving once it knows its peers' keys, or immediately if it is alone.
    fn consider_serving(&mut self) {
        let alone = || self.parts.lookup.view.load().alive().nth(1).is_none();
        let has_seeds = !self.parts.context.config.seeds.is_empty();
        let settle = self.parts.context.config.profile.settle();
        let knows_all = || self.parts.context.uptime() >= self.parts.lookup.view.load().complete_at(settle);
        let company = || {
            if alone() {
                Company::Alone { expected: has_seeds }
            } else {
                let is_caught_up = || self.following.has_all_available(|name| self.replicas.known(name));
                Company::Others { told: knows_all() && is_caught_up() }
            }
        };
        // Membership may not be reachable yet while the set starts; the next round tries again.
        if self.arrival.is_due(company) && self.parts.membership.announce(AdvertisedState::Serving).is_ok() {
            self.arrival.announced();
            if has_seeds && alone() {
                warn!("no seed is reachable; serving alone until one is");
            }
        }
    }

    fn summarize(&self) -> Summary {
        let view = self.parts.lookup.view.load();
        let own = self.writer.ledger();
        let mut ready = BTreeMap::from([(self.parts.context.name.clone(), own.count(HolderState::Ready))]);
        let mut fetching = own.count(HolderState::Fetching);
        for (name, replica) in self.replicas.of_members() {
            ready.insert(name.clone(), replica.count(HolderState::Ready) + replica.count(HolderState::Presumed));
            if view.is_alive(name) {
                fetching += replica.count(HolderState::Fetching);
            }
        }
        Summary {
            ready,
            fetching,
            stale: self.freshness.stale(&self.parts.lookup.index, |name| view.is_alive(name)),
            caught_up: self.is_caught_up(),
            lag: self.following.lag(|name| self.replicas.known(name)),
            published: true,
            mismatches: self.mismatches,
        }
    }
}

fn options(context: &Context) -> LedgerOptions {
    LedgerOptions { tombstones_kept_min: context.limits.tombstones, ..LedgerOptions::default() }
}

/// Returns the copy of `key` that `name` claims.
fn copy_of(me: &NodeName, writer: &LedgerWriter, replicas: &Replicas, name: &NodeName, key: &Key) -> Option<Copied> {
    if name == me {
        let (_, claim) = writer.ledger().claim(key)?;
        return claim.version().map(|version| (HolderState::Ready, version));
    }
    replicas.copy(name, key)
}
