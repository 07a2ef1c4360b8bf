//! The catalog actor, which records intents.
//!
//! Supervised by the node and restarted alone: it reads its journal again. It is separate from the
//! registry because it waits for the disk, which no claim should have to do, and because its
//! failure must not cost the node its incarnation. No request for data waits for it: readers have
//! [`PolicyIndex`].
//!
//! *In*: writes from clients, records and pages from peers, digests from membership, completed
//! forgets. *Out*: the published intents and digest, keys to check for the balancer, removals for
//! the updater.
//!
//! Invariants: the actor answers a write only once it is durable; a forget stays pending until this
//! node's copy is gone, even across restarts. Awaiting the disk in a handler is deliberate: steps
//! are durable in the order in which they are taken.
//!
//! [`PolicyIndex`]: crate::core::catalog::Intents

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{rngs::StdRng, seq::IndexedRandom};
use tokio::sync::oneshot;
use tracing::{debug, error, info};

use super::journal::Journal;
use crate::{
    core::{
        catalog::{
            Catalog, Entry, HlcTimestamp, HybridClock, Intent, IntentError, Page, Pin, Record, Register, Stamp,
            is_pattern,
        },
        events::What,
        registry::Changes,
    },
    key::{Key, NodeName},
    net::{
        CallError,
        wire::calls::{Intend, PullCatalog},
    },
    operations::key_sets,
    provider::deny::inherited::InheritedKey,
    runtime::{
        lifecycle::ActorKind,
        mailbox::{Envelope, receives},
        peers::Peers,
        ports::catalog::Request,
        shared::parts,
    },
    util::ticks,
};

/// The capacity of the catalog, about ten megabytes on disk and in memory. Further intents are refused.
const RECORDS_MAX: usize = 65_536;
/// The separate capacity for removals, and for the tombstones of those that have ended within a week.
const REMOVALS_MAX: usize = 262_144;
/// The limit for batches of forgets, which leaves space for pins and single forgets.
const BATCH_RECORDS_MAX: usize = 60_000;
/// Patterns that may be pinned: every lookup of a key's owners compares the key with each pattern.
const PATTERNS_MAX: usize = 256;
/// Rounds of gossip for which a digest has to differ before its catalog is pulled: a write that is
/// still being spread needs no pull.
const ROUNDS_BEFORE_PULL: u32 = 3;
const PULL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the actor retries pending forgets.
const TICK: Duration = Duration::from_secs(1);
/// The retry interval after a failed write of the log.
const REWRITE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// A page of another member's catalog. The reply has the records to push to that member.
    TakePage { after: Option<Key>, page: Box<Page>, reply: oneshot::Sender<Vec<Record>> },
    /// A pull ended; `complete` if every record was applied.
    Pulled { from: NodeName, complete: bool },
    /// Retry the pending forgets.
    Tick,
}

receives!(Message: Asked(Request));

parts! {
    /// The parts of the node used by the catalog.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, lifecycle, events;
        asks: registry, updater, balancer;
    }
}

pub(crate) struct CatalogKeeper;

pub(crate) struct State {
    parts: Parts,
    catalog: Catalog,
    journal: Journal,
    clock: HybridClock,
    differing: BTreeMap<NodeName, u32>,
    pulling: bool,
    next_collect: Duration,
    next_rewrite: Duration,
    rng: StdRng,
}

impl Actor for CatalogKeeper {
    type Msg = Message;
    type State = State;
    type Arguments = Parts;

    async fn pre_start(&self, myself: ActorRef<Message>, parts: Parts) -> Result<State, ActorProcessingErr> {
        let (journal, catalog) =
            Journal::open(parts.context.world.disk(), parts.context.limits.log_slack_entries).await?;
        parts.lifecycle.set_degraded(ActorKind::Catalog, journal.damage().map(ToString::to_string));
        if catalog.len() > 0 {
            info!(intents = catalog.len(), pending = catalog.pending().count(), "catalog loaded");
        }
        parts.lookup.policy.show_all(&catalog);
        ticks::send_every(&myself, TICK, || Message::Tick);
        let rng = parts.context.rng();
        let next_collect = parts.context.uptime() + parts.context.limits.collect_interval;
        let mut state = State {
            parts,
            catalog,
            journal,
            clock: HybridClock::default(),
            differing: BTreeMap::new(),
            pulling: false,
            next_collect,
            next_rewrite: Duration::ZERO,
            rng,
        };
        state.follow_all();
        state.publish_digest();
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
            Message::TakePage { after, page, reply } => {
                let _ = reply.send(state.take_page(after, *page).await);
            }
            Message::Pulled { from, complete } => {
                state.pulling = false;
                if complete {
                    state.parts.lifecycle.note_synced(&from);
                    state.heal();
                }
            }
            Message::Tick => {
                state.execute_pending();
                state.retry_rewrite().await;
            }
        }
        Ok(())
    }
}

impl State {
    async fn asked(&mut self, request: Request, myself: &ActorRef<Message>) {
        match request {
            Request::Write { keys, intent, after, reply } => drop(reply.send(self.write(keys, intent, after).await)),
            Request::Take { records, reply } => drop(reply.send(self.take_from_peer(records).await)),
            Request::PageAfter { after, reply } => {
                drop(reply.send(self.catalog.page(after.as_ref(), self.parts.context.limits.page_records)))
            }
            Request::DigestsSeen(digests) => self.digests_seen(digests, myself).await,
            Request::PendingOf { key, reply } => drop(reply.send(self.pending_of(&key))),
            Request::Executed { key, stamp, reply } => {
                self.executed(key, stamp).await;
                let _ = reply.send(());
            }
            Request::ForgetOf { key, reply } => drop(reply.send(self.catalog.forget_of(&key))),
            Request::Rewrite => drop(self.rewrite().await),
            Request::Pins(reply) => drop(reply.send(self.pins())),
        }
    }

    async fn write(&mut self, keys: Vec<Key>, intent: Intent, after: HlcTimestamp) -> Result<Vec<Record>, IntentError> {
        keys.iter().try_for_each(|key| self.check_capacity(key, &intent))?;
        let added = keys.iter().filter(|key| !self.catalog.contains(key)).count();
        if added > 1 && self.catalog.len_beside(&intent) + added > BATCH_RECORDS_MAX {
            return Err(IntentError::Full { limit: BATCH_RECORDS_MAX });
        }
        let physical = self.physical();
        let stamp = |key: Key| {
            let time = self.clock.after(physical, self.catalog.latest(&key).max(after));
            Record { key, stamp: Stamp { time, node: self.parts.context.name.clone() }, intent: intent.clone() }
        };
        let records: Vec<Record> = keys.into_iter().map(stamp).collect();
        if self.parts.context.provider.is_some() {
            self.take_in(records.clone()).await.map_err(IntentError::Disk)?;
        }
        Ok(records)
    }

    fn check_capacity(&self, key: &Key, intent: &Intent) -> Result<(), IntentError> {
        let is_new_pattern = matches!(intent, Intent::Pin { .. })
            && is_pattern(key)
            && !self.catalog.pins().any(|(pinned, _)| pinned == key);
        let patterns = || self.catalog.pins().filter(|(key, _)| is_pattern(key)).count();
        let full = |limit| Err(IntentError::Full { limit });
        let limit = if intent.register() == Register::Removal { REMOVALS_MAX } else { RECORDS_MAX };
        if self.catalog.len_beside(intent) >= limit && !self.catalog.contains(key) {
            return full(limit);
        }
        if is_new_pattern && patterns() >= PATTERNS_MAX { full(PATTERNS_MAX) } else { Ok(()) }
    }

    /// Returns the time of a later intent that is known here for the same keys, if any.
    async fn take_from_peer(&mut self, records: Vec<Record>) -> Result<Option<HlcTimestamp>, String> {
        let physical = self.physical();
        for record in records.iter() {
            self.clock.follow(physical, record.stamp.time);
        }
        self.take_in(records.clone()).await?;
        let refused = records.iter().find(|record| !self.catalog.knows(record));
        if let Some(record) = refused {
            return Err(format!("the record for {} is older than this node's tombstone horizon", record.key));
        }
        Ok(records.iter().filter_map(|record| self.catalog.later_than(record)).max())
    }

    /// Applies records, and returns when they are durable.
    async fn take_in(&mut self, records: Vec<Record>) -> Result<(), String> {
        let news: Vec<Record> = records.into_iter().filter(|record| self.catalog.apply(record)).collect();
        let persisted = self.persist(&news).await;
        // The records are shown even if the disk failed: other members may pull them from here, so
        // they apply here as well.
        self.announce(&news);
        persisted
    }

    /// Writes the applied records and the work that follows from them.
    async fn persist(&mut self, news: &[Record]) -> Result<(), String> {
        let mut entries: Vec<Entry> = news.iter().cloned().map(Entry::Record).collect();
        if self.parts.context.provider.is_some() {
            for Record { key, stamp, .. } in news.iter().filter(|record| record.intent == Intent::Forget) {
                self.catalog.set_pending(key, stamp);
                entries.push(Entry::Pending { key: key.clone(), stamp: stamp.clone() });
            }
        }
        self.append(&entries).await
    }

    async fn append(&mut self, entries: &[Entry]) -> Result<(), String> {
        let written = self.journal.append(entries, &self.catalog).await;
        self.note(written)
    }

    async fn rewrite(&mut self) -> Result<(), String> {
        let written = self.journal.rewrite(&self.catalog).await;
        self.note(written)
    }

    /// Updates the node's degraded state after a write.
    fn note(&mut self, written: std::io::Result<()>) -> Result<(), String> {
        if self.journal.is_broken() {
            self.next_rewrite = self.parts.context.uptime() + REWRITE_INTERVAL;
        }
        let unwritten = written.as_ref().err().map(|error| format!("the catalog cannot be written to disk: {error}"));
        let failure = unwritten.or_else(|| self.journal.damage().map(ToString::to_string));
        if self.parts.lifecycle.set_degraded(ActorKind::Catalog, failure) {
            match &written {
                Err(error) => error!(%error, "the catalog cannot be written to disk"),
                Ok(()) => info!("the catalog is writable again"),
            }
        }
        written.map_err(|error| error.to_string())
    }

    /// Clears the damage report after a complete sync with another member.
    fn heal(&mut self) {
        if self.journal.damage().is_some() && !self.journal.is_broken() {
            info!("recovered the damaged catalog from another member");
            self.journal.heal();
            self.parts.lifecycle.set_degraded(ActorKind::Catalog, None);
        }
    }

    /// Writes the records that could not be written before: peers may have pulled them from here
    /// and count on them being kept.
    async fn retry_rewrite(&mut self) {
        if self.journal.is_broken() && self.parts.context.uptime() >= self.next_rewrite {
            let _ = self.rewrite().await;
        }
    }

    /// Publishes to readers, and notifies the actors that have work to do.
    fn announce(&self, news: &[Record]) {
        let (removals, others): (Vec<_>, Vec<_>) =
            news.iter().cloned().partition(|record| record.intent.register() == Register::Removal);
        let (rules, others): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|record| record.intent.register() == Register::Deny);
        self.parts.lookup.policy.show_removals(&self.catalog, removals.iter().map(|record| &record.key));
        self.parts.lookup.policy.show_denials(&self.catalog, &Vec::from_iter(rules.iter().map(|record| &record.key)));
        self.parts.lookup.policy.show(&self.catalog, others.iter().map(|record| &record.key));
        self.publish_digest();
        self.tell(news);
        if rules.iter().any(|record| record.intent == Intent::Undeny) {
            // Ends the backoffs of the fetches that the rule has refused.
            self.parts.updater.pinned(Key::new("*").expect("it is a pattern"));
        }
        for Record { key, stamp, intent } in &others {
            debug!(%key, ?intent, by = %stamp.node, "intent");
            // Both end a cached "not found" and any other backoff.
            if matches!(intent, Intent::Pin { .. } | Intent::Forget) {
                self.parts.updater.pinned(key.clone());
            }
            if is_pattern(key) {
                self.parts.balancer.sweep();
            } else {
                self.parts.balancer.keys_changed(vec![key.clone()]);
            }
        }
        self.recheck_children(&others);
        self.execute_pending();
    }

    /// Reports the children of pinned and unpinned keys as changed, because they inherit their parent's pin.
    fn recheck_children(&self, news: &[Record]) {
        let pins = news.iter().filter(|record| record.intent != Intent::Forget && !is_pattern(&record.key));
        let parents: Vec<Key> = pins.map(|record| record.key.clone()).collect();
        if parents.is_empty() {
            return;
        }
        let Parts { context, lookup, registry, balancer, .. } = self.parts.clone();
        let parts = key_sets::Parts { context, lookup, registry };
        self.parts.context.spawn(async move {
            for parent in parents {
                let children = key_sets::children(&parts, &parent).await.unwrap_or_default();
                for child in children.iter() {
                    parts.lookup.intents.changed(child);
                }
                balancer.keys_changed(children);
            }
        });
    }

    /// Emits one event for a batch of intents.
    fn tell(&self, news: &[Record]) {
        match news {
            [] => {}
            [Record { key, stamp, intent }] => {
                let by = Some(&stamp.node).filter(|by| **by != self.parts.context.name).cloned();
                if let Some(key) = InheritedKey::parse(key).map_or_else(|| Some(key.clone()), InheritedKey::pattern) {
                    self.parts.events.note(&What::Intended { key, intent: intent.clone(), by });
                }
            }
            many => self.parts.events.note(&What::TakenOver(many.len())),
        }
    }

    fn publish_digest(&self) {
        self.parts.gossip.catalog_digest.store(self.catalog.digest(), Ordering::Release);
    }

    /// Hands pending forgets to the updater, which serializes them with other work on the key.
    fn execute_pending(&self) {
        if self.parts.disk.scanned.load(Ordering::Acquire) {
            for (key, _) in self.catalog.pending().take(self.parts.context.limits.forgets_at_once) {
                self.parts.updater.remove(key.clone());
            }
        }
    }

    fn pending_of(&self, key: &Key) -> Option<Stamp> {
        self.catalog.pending_of(key).cloned()
    }

    async fn executed(&mut self, key: Key, stamp: Stamp) {
        if self.catalog.set_executed(&key, &stamp) {
            // If this fails, the forget is carried out once more after a restart; that costs a
            // copy.
            let _ = self.append(&[Entry::Executed { key: key.clone(), stamp }]).await;
            self.parts.lookup.policy.show(&self.catalog, [&key]);
            self.parts.balancer.keys_changed(vec![key]);
        }
    }

    async fn take_page(&mut self, after: Option<Key>, page: Page) -> Vec<Record> {
        let physical = self.physical();
        for record in page.records.iter() {
            self.clock.follow(physical, record.stamp.time);
        }
        let merged = self.catalog.merge(after.as_ref(), &page);
        let raised = page.next.is_none() && page.floor > self.catalog.floor();
        if raised {
            self.catalog.raise_floor(page.floor);
        }
        let mut persisted = self.persist(&merged.news).await;
        if raised || !merged.dropped.is_empty() {
            info!(dropped = merged.dropped.len(), "dropped records that other members have already collected");
            persisted = self.rewrite().await;
            self.parts.lookup.policy.show(&self.catalog, &merged.dropped);
            self.parts.lookup.policy.show_removals(&self.catalog, &merged.dropped);
        }
        if let Err(error) = persisted {
            error!(%error, "cannot persist pulled catalog records");
        }
        self.announce(&merged.news);
        // Members pull from each other, and none pulls from an observer. So an observer sends what only
        // it has: the members that confirmed it have lost their disks.
        if self.parts.context.provider.is_none() { self.catalog.not_in(after.as_ref(), &page) } else { Vec::new() }
    }

    async fn digests_seen(&mut self, digests: Vec<(NodeName, u64)>, myself: &ActorRef<Message>) {
        let own = self.catalog.digest();
        let others: BTreeMap<NodeName, u64> = digests.into_iter().collect();
        for (name, _) in others.iter().filter(|(_, digest)| **digest == own) {
            self.parts.lifecycle.note_synced(name);
            self.heal();
        }
        self.differing.retain(|name, _| others.get(name).is_some_and(|digest| *digest != own));
        for name in others.iter().filter(|(_, digest)| **digest != own).map(|(name, _)| name) {
            *self.differing.entry(name.clone()).or_default() += 1;
        }
        let ripe: Vec<NodeName> =
            self.differing.iter().filter(|(_, rounds)| **rounds > ROUNDS_BEFORE_PULL).map(|(n, _)| n.clone()).collect();
        if let Some(name) = ripe.choose(&mut self.rng).filter(|_| !self.pulling).cloned() {
            self.pulling = true;
            self.differing.insert(name.clone(), 0);
            self.pull(name, myself.clone());
        }
        if self.parts.context.uptime() >= self.next_collect {
            self.next_collect = self.parts.context.uptime() + self.parts.context.limits.collect_interval;
            self.collect(&others).await;
        }
    }

    fn pull(&self, name: NodeName, myself: ActorRef<Message>) {
        let peers = self.parts.peers.clone();
        self.parts.context.spawn(async move {
            let pulled = pull_all(&peers, &name, &myself).await;
            if let Err(error) = &pulled {
                debug!(member = %name, %error, "cannot pull the member's catalog");
            }
            let _ = myself.send_message(Message::Pulled { from: name, complete: pulled.is_ok() });
        });
    }

    /// Drops old tombstones, unless a member that may still need them is away.
    async fn collect(&mut self, others: &BTreeMap<NodeName, u64>) {
        let view = self.parts.lookup.view.snapshot();
        let own = self.catalog.digest();
        let mut expected = view.members().filter(|member| {
            member.name != self.parts.context.name
                && !member.observer
                && member.state != crate::core::membership::MemberState::Left
        });
        let all_agree = expected.all(|member| member.state.is_alive() && others.get(&member.name) == Some(&own));
        let kept = u64::try_from(self.parts.context.limits.intent_kept.as_millis()).unwrap_or(u64::MAX);
        // A member that is away may know the records that a damaged log lost, so no tombstone is
        // dropped before the log is healed.
        if !all_agree || self.journal.damage().is_some() {
            return;
        }
        let wall = self.parts.context.world.unix_ms();
        let physical = self.physical();
        let far = self.parts.gossip.clocks.load();
        let others = far.iter().map(|other| wall.saturating_add_signed(other.ahead_seconds.saturating_mul(1_000)));
        // The clock of intents does not follow a jump, so it may still be wrong when the wall clock has been set.
        let floor = HlcTimestamp::floor(kept, others.chain([wall, physical]));
        let dropped = self.catalog.collect(floor);
        let _ = self.append(&[Entry::Floor(floor)]).await;
        self.parts.lookup.policy.show(&self.catalog, &dropped);
        self.publish_digest();
        debug!(dropped = dropped.len(), "collected expired catalog tombstones");
    }

    fn pins(&self) -> Vec<Pin> {
        let pins = self.catalog.pins();
        pins.map(|(key, replicas)| Pin { key: key.clone(), replicas: replicas.into() }).collect()
    }

    fn follow_all(&mut self) {
        let physical = self.physical();
        for record in self.catalog.records() {
            self.clock.follow(physical, record.stamp.time);
        }
    }

    fn physical(&mut self) -> u64 {
        self.clock.physical(self.parts.context.world.unix_ms(), self.parts.context.uptime())
    }
}

async fn pull_all(peers: &Peers, name: &NodeName, catalog: &ActorRef<Message>) -> Result<(), CallError> {
    let gone = || CallError::Broken("the catalog has stopped".into());
    let peer = peers.peer(name).await?;
    let mut after = None;
    loop {
        let page = peer.call(PullCatalog { after: after.clone() }, PULL_TIMEOUT).await?;
        let next = page.next.clone();
        let (port, taken) = oneshot::channel();
        catalog.send_message(Message::TakePage { after, page, reply: port }).map_err(|_| gone())?;
        let records = taken.await.map_err(|_| gone())?;
        if !records.is_empty() {
            peer.call(Intend { records }, PULL_TIMEOUT).await?;
        }
        match next {
            Some(next) => after = Some(next),
            None => return Ok(()),
        }
    }
}
