//! The balancer actor: chooses the keys to check, and carries out the plan for each.
//!
//! Supervised by the node and restarted alone. It can rebuild all its state, except the keys that it vouched for in the
//! last half minute. *In*: changed keys, finished updates, sweeps (periodic and after membership changes), disk usage.
//! *Out*: work for the updater pool; vouch requests to the other owners before a copy is dropped.
//!
//! ```text
//!  keys changed --> dirty --+                        /--> queue --plan again--> Ensure --> updater
//!  sweep: registry.Keys ----+--> slice of keys --> plan
//!  retry / trim timers -----+                        \--> Vouch --> owners --yes from all--> Release, Remove
//!  evictor --Approve--> the policy, with the promises of this moment --> evictor: Release, Evict
//! ```
//!
//! Invariants: a slice is bounded, and between slices other messages are handled; work in the pool
//! that came from here is bounded and leaves room for requests; a node that vouched for a key does
//! not drop it while other nodes may still rely on that.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    panic::AssertUnwindSafe,
    sync::atomic::Ordering,
    time::Duration,
};

use futures::FutureExt;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{RngExt, rngs::StdRng};
use tokio::{sync::mpsc, task::yield_now};
use tracing::debug;

use super::{
    Parts, batches,
    candidates::{self, Scope},
    evictor::{self, Demand},
    message::{Message, PlannedCopy},
    observation::{KeyObservation, awaits_holder},
    vouching::{ask_owners, drop_replica, vouch},
    zones,
};
use crate::{
    core::{
        balancer::{
            Action, Backoff, Blockers, Candidate, DiskPressure, DiskWatermarks, IntendedAction, Outlook, PlanInput,
            PlannedAction, Promises, Queue, Relays, Shortages, Transfer, Urgency, giver, planned_action,
            readiness::{Next, Readiness, Sweep, is_joining},
        },
        events::Why,
        registry::HolderState,
        updater::{OriginAccess, Query},
    },
    key::{Key, NodeName},
    net::wire::calls::SmallExport,
    operations::pages::{Page, page},
    provider::UpdateReason,
    runtime::ports::balancer::{Request, Summary},
    util::{expiry_map::ExpiryMap, ticks},
};

/// How often the actor checks its timers.
const TICK: Duration = Duration::from_millis(250);
/// The backoff before a copy that is still stale is refreshed again.
const REFRESH_BACKOFF: Duration = Duration::from_secs(2);

pub(crate) struct Balancer;

pub(crate) struct State {
    parts: Parts,
    myself: ActorRef<Message>,
    dirty: BTreeSet<Key>,
    sweep: Sweep,
    proceeding: bool,
    queue: Queue,
    readiness: Readiness,
    rng: StdRng,
    shortages: Shortages,
    /// Keys that wait after a failed copy, or because the updater rejected them.
    paused_until: ExpiryMap,
    /// When to check keys again whose fetch has to wait.
    fetch_at: ExpiryMap,
    /// When surplus copies may be trimmed.
    trim_at: ExpiryMap,
    relays: Relays,
    /// Keys of which a newer version is being copied.
    renewed: BTreeSet<Key>,
    promises: Promises,
    demands: mpsc::Sender<Demand>,
    /// The free space at the last tick.
    room: DiskWatermarks,
    /// Whether a copy was skipped to save space.
    skipped_copies: bool,
}

impl Actor for Balancer {
    type Msg = Message;
    type State = State;
    type Arguments = Parts;

    async fn pre_start(&self, myself: ActorRef<Message>, parts: Parts) -> Result<State, ActorProcessingErr> {
        ticks::send_every(&myself, TICK, || Message::Tick);
        // One updater is reserved for requests.
        let config = &parts.context.config;
        let limits = &parts.context.limits;
        let queue = Queue::new(config.repairs.min(config.updaters.saturating_sub(1)).max(1), limits.queue_keys);
        let readiness = Readiness::new(&parts.context.config, &parts.lookup.view.load());
        let sweep = Sweep::new(parts.context.uptime(), parts.context.config.balance_interval);
        let rng = parts.context.rng();
        let demands = spawn_evictor(&parts, &myself);
        let room = parts.disk.watermarks();
        Ok(State {
            parts,
            myself,
            dirty: BTreeSet::new(),
            sweep,
            proceeding: false,
            queue,
            readiness,
            rng,
            shortages: Shortages::default(),
            paused_until: ExpiryMap::default(),
            fetch_at: ExpiryMap::default(),
            trim_at: ExpiryMap::default(),
            relays: Relays::default(),
            renewed: BTreeSet::new(),
            promises: Promises::default(),
            demands,
            room,
            skipped_copies: false,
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
            Message::Swept { after, page } => {
                state.swept(after.as_ref(), page);
                yield_now().await;
            }
            Message::Proceed => {
                state.proceed();
                yield_now().await;
            }
            Message::Tick => state.tick(),
            Message::Exported { peer, copies, exports } => state.exported(&peer, copies, exports),
            Message::Vouched { keys, until } => state.trim(keys, until),
            Message::Approve { victims, until, scope, reply } => drop(reply.send(state.approve(victims, until, scope))),
            Message::EvictorFailed => return Err("the evictor panicked".into()),
        }
        Ok(())
    }
}

/// Starts the evictor, which ends with the returned sender. Only one update at a time demands space.
fn spawn_evictor(parts: &Parts, actor: &ActorRef<Message>) -> mpsc::Sender<Demand> {
    let (sender, demands) = mpsc::channel(1);
    let actor = actor.clone();
    let run = AssertUnwindSafe(evictor::run(parts.clone(), actor.clone(), demands)).catch_unwind();
    parts.context.spawn(async move {
        if run.await.is_err() {
            let _ = actor.send_message(Message::EvictorFailed);
        }
    });
    sender
}

impl State {
    fn asked(&mut self, request: Request) {
        match request {
            Request::KeysChanged(keys) => self.mark_dirty(keys),
            Request::Sweep => self.start_sweep(),
            Request::UpdateFinished(key) => self.update_finished(key),
            Request::Removed(key) => self.parts.disk.end_removal(&key),
            Request::Pause(key, pause) => self.pause(&key, pause),
            Request::Vouch { peer, keys, reply } => {
                drop(reply.send(vouch(&self.parts, &peer, keys, &mut self.promises)))
            }
            Request::MakeRoom { key, need, reply } => drop(self.demands.try_send(Demand { key, need, reply })),
            Request::Explain { key, reply } => drop(reply.send(self.explain(&key))),
            Request::Shortages { prefix, limit, reply } => drop(reply.send(self.shortages.first(&prefix, limit))),
            Request::Summarize(reply) => drop(reply.send(self.summarize())),
        }
    }

    fn mark_dirty(&mut self, keys: impl IntoIterator<Item = Key>) {
        if is_joining(&self.parts.lookup.view.load()) {
            // The node checks all keys once it serves.
            self.sweep.schedule(self.parts.context.uptime());
            return;
        }
        self.dirty.extend(keys);
        if self.dirty.len() > self.parts.context.limits.dirty_keys {
            self.dirty.clear();
            self.start_sweep();
        }
        self.wake();
    }

    /// Schedules one `Proceed` message.
    fn wake(&mut self) {
        if !self.proceeding && !self.dirty.is_empty() && self.is_settled() {
            self.proceeding = true;
            let _ = self.myself.send_message(Message::Proceed);
        }
    }

    fn proceed(&mut self) {
        self.proceeding = false;
        let slice = iter::from_fn(|| self.dirty.pop_first()).take(self.parts.context.limits.slice_keys).collect();
        self.check(slice);
        self.wake();
    }

    fn is_settled(&self) -> bool {
        self.readiness.is_settled(&self.parts.lookup.view.load(), self.parts.context.uptime())
    }

    fn start_sweep(&mut self) {
        if !self.is_settled() {
            self.sweep.schedule(self.parts.lookup.settled_at());
            return;
        }
        let begins = self.sweep.begin(self.parts.context.uptime());
        self.add_pinned();
        if begins {
            self.ask_for_keys(None);
        }
    }

    /// Marks pinned keys without a holder as dirty, because the registry does not list them.
    fn add_pinned(&mut self) {
        let pinned = self.parts.lookup.policy.pinned_keys();
        self.dirty.extend(pinned.into_iter().filter(|key| !self.parts.lookup.index.contains(key)));
        self.wake();
    }

    fn ask_for_keys(&self, after: Option<Key>) {
        let registry = self.parts.registry.clone();
        let myself = self.myself.clone();
        let slice = self.parts.context.limits.slice_keys;
        self.parts.context.spawn(async move {
            let page = page(&registry, after.clone(), slice).await.unwrap_or_default();
            let _ = myself.send_message(Message::Swept { after, page });
        });
    }

    fn swept(&mut self, after: Option<&Key>, page: Page) {
        if !self.is_settled() {
            // The members changed meanwhile; begin again when they have settled.
            self.sweep.interrupt();
            self.start_sweep();
            return;
        }
        // The registry no longer lists under-replicated keys that have lost their last holder.
        let lacking = self.shortages.between(after, page.next.as_ref());
        let unknown: Vec<Key> = lacking.filter(|key| !self.parts.lookup.index.contains(key)).cloned().collect();
        self.check(page.keys.into_iter().chain(unknown).collect());
        match self.sweep.seen(page.next) {
            Next::After(last) => self.ask_for_keys(Some(last)),
            Next::Over { again } => {
                debug!(under_replicated = self.shortages.len(), "checked all keys");
                if again {
                    self.ask_for_keys(None);
                }
            }
        }
    }

    fn tick(&mut self) {
        let now = self.parts.context.uptime();
        let slice = self.parts.context.limits.slice_keys;
        let over = [self.paused_until.take_due(now, slice), self.fetch_at.take_due(now, slice)].concat();
        // Due keys stay until they are checked. Keys without holders are dropped here, because no sweep visits them.
        let due: Vec<Key> = self.trim_at.due(now).take(slice).cloned().collect();
        let (ripe, gone): (Vec<_>, Vec<_>) = due.into_iter().partition(|key| self.parts.lookup.index.contains(key));
        for key in gone.iter() {
            self.trim_at.remove(key);
        }
        self.promises.expire(now, slice);
        let relayed = self.relays.take_due(now, slice);
        let leftovers = self.parts.disk.leftovers().take_due(now, slice);
        for key in leftovers {
            self.parts.disk.leftovers().set(&key, now + self.parts.context.config.trim_delay);
            self.parts.updater.remove(key);
        }
        let unused = self.parts.traffic.zone_copies().expire(now, slice, |key| self.parts.traffic.last_use(key));
        self.mark_dirty(over.into_iter().chain(ripe).chain(relayed).chain(unused));
        let may_copy_again = !self.saves_space() && std::mem::take(&mut self.skipped_copies);
        let before = std::mem::replace(&mut self.room, self.parts.disk.watermarks());
        if self.room.is_relieved_since(&before) || may_copy_again {
            // Checks again keys that were not copied for lack of space.
            self.sweep.schedule(now);
        }
        if self.sweep.is_due(now) || self.queue.take_refused() {
            self.start_sweep();
        }
        self.launch();
        if self.parts.traffic.judge_heat() {
            self.parts.membership.load_changed();
        }
    }

    /// Returns whether some replicas are not made, because their space is needed for other keys.
    fn saves_space(&self) -> bool {
        self.parts.disk.watermarks().is_rationed() || self.parts.disk.space.is_demanded()
    }

    /// Returns false while the node drains or stops, because it may return with its keys.
    fn may_drop(&self) -> bool {
        !self.parts.lifecycle.is_on_its_way_out()
    }

    fn update_finished(&mut self, key: Key) {
        self.queue.finished(&key);
        self.parts.routing.batched_exports.take(&key, self.parts.context.uptime());
        if self.renewed.remove(&key) && self.parts.lookup.own_claim(&key) == Some(HolderState::Stale) {
            // There is an even newer version, or the provider versions equal data differently.
            self.pause(&key, REFRESH_BACKOFF);
        }
        // After a failed or rejected update, unclaimed data still has to be removed.
        if self.parts.lookup.own_claim(&key).is_some_and(HolderState::has_it) {
            self.parts.disk.end_removal(&key);
        }
        self.mark_dirty([key]);
        self.launch();
    }

    /// Returns whether repairs may start. After a member loss, each node waits for a random delay.
    fn may_begin(&mut self) -> bool {
        let view = self.parts.lookup.view.snapshot();
        let now = self.parts.context.uptime();
        self.readiness.may_begin(&view, now, || self.rng.random())
    }

    /// Hands queued keys to the updater, up to the concurrency limit. Each key is planned again first.
    fn launch(&mut self) {
        if !self.may_begin() {
            return;
        }
        let mut planned = 0;
        while planned < self.parts.context.limits.slice_keys {
            match self.queue.next(|key| batches::may_batch(&self.parts, key)) {
                None => return,
                Some(Transfer::Single(key)) => {
                    planned += 1;
                    if let Some((origin, reason)) = self.plan_transfer(&key) {
                        self.ensure(key, origin, reason);
                    }
                }
                Some(Transfer::Batch(keys)) => {
                    planned += keys.len();
                    self.launch_batch(keys);
                }
            }
        }
    }

    /// Returns how to get a key whose turn has come. If it is not wanted any more, it leaves its transfer.
    fn plan_transfer(&mut self, key: &Key) -> Option<(OriginAccess, UpdateReason)> {
        let (action, can_be_repaired, asked) = self.plan(key);
        self.shortages.note(self.parts.context.uptime(), key, asked);
        if action == Action::Copy && zones::is_wanted(&self.parts, key) {
            self.parts.traffic.zone_copies().lease(self.parts.context.uptime(), key);
        }
        match action {
            Action::Copy if can_be_repaired => Some((OriginAccess::PeersOnly, UpdateReason::Repair)),
            // With all its replicas elsewhere, the key only moves here; missing ones are more urgent.
            Action::Copy => Some((OriginAccess::PeersOnly, UpdateReason::Rebalance)),
            Action::Fetch => Some((OriginAccess::Cached, UpdateReason::Repair)),
            Action::Nothing | Action::Trim | Action::Renew => {
                self.queue.finished(key);
                None
            }
        }
    }

    /// Asks each holder for its share of `keys`.
    fn launch_batch(&mut self, keys: Vec<Key>) {
        let mut by_source: BTreeMap<NodeName, Vec<PlannedCopy>> = BTreeMap::new();
        for key in keys {
            let Some((origin, reason)) = self.plan_transfer(&key) else { continue };
            match batches::source_of(&self.parts, &key).filter(|_| origin == OriginAccess::PeersOnly) {
                Some(source) => by_source.entry(source).or_default().push(PlannedCopy { key, reason }),
                None => self.queue.put_back(key),
            }
        }
        for (source, copies) in by_source {
            batches::request(&self.parts, &self.myself, source, copies);
        }
    }

    /// Starts the jobs of the keys that have arrived in a batch.
    fn exported(&mut self, peer: &NodeName, copies: Vec<PlannedCopy>, exports: Vec<Option<SmallExport>>) {
        let mut exports = exports.into_iter();
        for PlannedCopy { key, reason } in copies {
            match exports.next().flatten() {
                // Another update of the key has ended in the meantime, after which it was planned again.
                _ if !self.queue.is_running(&key) => {}
                Some(export) => {
                    batches::keep(&self.parts, peer, &key, export);
                    self.ensure(key, OriginAccess::PeersOnly, reason);
                }
                None => self.queue.put_back(key),
            }
        }
        self.launch();
    }

    fn pause(&mut self, key: &Key, pause: Duration) {
        self.paused_until.set(key, self.parts.context.uptime() + pause);
    }

    /// Returns which updates of `key` have to wait, and schedules a check for when the wait ends.
    fn check_backoff(&mut self, key: &Key) -> Backoff {
        if self.paused_until.get(key).is_some() {
            return Backoff::All;
        }
        let until = self.parts.routing.origins.backoff().blocked_until(self.parts.context.uptime(), key, Query::Repair);
        let Some(until) = until else {
            self.fetch_at.remove(key);
            return Backoff::Nothing;
        };
        self.fetch_at.set(key, until);
        Backoff::Fetches
    }

    /// Plans a slice of keys and starts the work.
    fn check(&mut self, keys: Vec<Key>) {
        let mut surplus = Vec::new();
        for key in keys {
            self.check_key(key, &mut surplus);
        }
        self.ask_owners(surplus);
        self.launch();
    }

    fn ask_owners(&mut self, keys: Vec<Key>) {
        // The owners are asked again only if this attempt fails.
        let again = self.parts.context.uptime() + self.parts.context.config.trim_delay;
        for key in &keys {
            self.trim_at.set(key, again);
        }
        ask_owners(&self.parts, &self.myself, keys);
    }

    /// Plans one key, and queues or starts its action.
    fn check_key(&mut self, key: Key, surplus: &mut Vec<Key>) {
        let (action, can_be_repaired, asked) = self.plan(&key);
        self.shortages.note(self.parts.context.uptime(), &key, asked);
        let action = if action == Action::Trim { self.plan_surplus(&key) } else { action };
        if action != Action::Trim {
            self.trim_at.remove(&key);
        }
        if action != Action::Copy {
            self.relays.remove(&key);
        }
        match action {
            Action::Nothing => self.queue.forget(&key),
            // This bypasses the repair queue, because requests get stale data in the meantime.
            Action::Renew => {
                self.queue.forget(&key);
                self.renew(key);
            }
            Action::Copy if self.is_relayed(&key) => self.queue.forget(&key),
            Action::Copy if !can_be_repaired => self.queue.want(key, Urgency::Move),
            Action::Fetch if awaits_holder(&self.parts, &key) => {
                self.queue.forget(&key);
                self.fetch_at.set(&key, self.parts.context.config.repair_delay);
            }
            Action::Copy | Action::Fetch => self.queue.want(key, Urgency::Repair),
            Action::Trim => {
                self.queue.forget(&key);
                let now = self.parts.context.uptime();
                match self.trim_at.get(&key) {
                    Some(at) if now >= at => surplus.push(key),
                    Some(_) => {}
                    None => self.trim_at.set(&key, now + self.parts.context.config.trim_delay),
                }
            }
        }
    }

    /// Returns the action for a surplus copy. One that this node keeps for its zone has to stay current.
    fn plan_surplus(&self, key: &Key) -> Action {
        if let Some(at) = self.trim_at.get(key) {
            zones::adopt_if_used(&self.parts, key, at.saturating_sub(self.parts.context.config.trim_delay));
        }
        match (zones::reason_to_keep(&self.parts, key), self.parts.lookup.own_claim(key)) {
            (None, _) => Action::Trim,
            (Some(_), Some(HolderState::Stale)) if self.paused_until.get(key).is_none() => Action::Renew,
            (Some(_), _) => Action::Nothing,
        }
    }

    /// Returns whether this node waits for `key` because another owner gets it first, and gives it to this one.
    fn is_relayed(&mut self, key: &Key) -> bool {
        let parts = &self.parts;
        let now = self.parts.context.uptime();
        let view = parts.lookup.view.snapshot();
        let holders = parts.lookup.live_holders(key);
        let owners = parts.lookup.live_owners(&view, key);
        if !owners.contains(&parts.context.name) {
            // A stand-in gives the owner that failed time for a retry.
            return self.relays.waits(key, now, (!zones::is_wanted(parts, key)).then_some(None));
        }
        let claim = |giver: &NodeName| holders.iter().find(|(holder, _)| holder == giver).map(|(_, state)| *state);
        self.relays.waits(key, now, giver(&owners, &holders, &parts.context.name).map(claim))
    }

    /// Returns the action for `key`, whether it restores a replica, and the replica count and outlook if the key is
    /// under-replicated.
    fn plan(&mut self, key: &Key) -> (Action, bool, Option<(usize, Outlook)>) {
        let observation = KeyObservation::of(&self.parts, key);
        let backoff = self.check_backoff(key);
        let situation = observation.situation(&self.parts, backoff);
        let saves_space = observation.saves_space(&self.parts, key);
        // A node that drains or stops takes no keys either.
        let action = match situation.action() {
            _ if !self.may_drop() => Action::Nothing,
            // The removal would fail, and the copy would be claimed again.
            Action::Trim
                if self.parts.disk.degraded().is_some()
                    && self.parts.lookup.own_claim(key).is_some_and(HolderState::has_it) =>
            {
                Action::Nothing
            }
            // A member with other settings may count on this copy.
            Action::Trim if self.parts.gossip.are_owners_disputed() => Action::Nothing,
            // The ring changes when the repair delay ends, which causes a sweep.
            Action::Fetch if observation.holder_may_return && self.parts.lookup.policy.pinned(key).is_none() => {
                Action::Nothing
            }
            Action::Copy | Action::Fetch if saves_space => {
                self.skipped_copies = true;
                Action::Nothing
            }
            Action::Nothing if !saves_space && zones::should_copy(&self.parts, key, &situation) => Action::Copy,
            action => action,
        };
        if !situation.are_owners_ready() && self.parts.lookup.own_claim(key) == Some(HolderState::Ready) {
            self.parts.traffic.reads().repeat_report(key);
        }
        if backoff == Backoff::Nothing {
            self.withdraw_failure(key, &observation);
        }
        let shortage = observation.shortage().map(|asked| (asked, observation.outlook(&self.parts, key, saves_space)));
        (action, situation.is_under_replicated(), shortage)
    }

    fn explain(&self, key: &Key) -> PlannedAction {
        let now = self.parts.context.uptime();
        let parts = &self.parts;
        let observation = KeyObservation::of(parts, key);
        let unhindered =
            PlanInput { scanned: true, room: DiskPressure::Low, ..observation.situation(parts, Backoff::Nothing) };
        let wish = if zones::should_copy(parts, key, &unhindered) { Action::Copy } else { unhindered.action() };
        if wish == Action::Trim
            && let Some(reason) = zones::reason_to_keep(parts, key)
        {
            return PlannedAction { action: IntendedAction::Nothing, waits_for: Some(reason.to_owned()) };
        }
        if matches!(wish, Action::Copy | Action::Fetch) && observation.saves_space(parts, key) {
            let reason = "more reads or a pin: the cache is full of more valuable keys";
            return PlannedAction { action: IntendedAction::Nothing, waits_for: Some(reason.to_owned()) };
        }
        if wish == Action::Fetch && observation.holder_may_return && parts.lookup.policy.pinned(key).is_none() {
            let reason = "a request, the return of its holder, or the end of the repair delay";
            return PlannedAction { action: IntendedAction::Nothing, waits_for: Some(reason.to_owned()) };
        }
        let left = |until: Duration| (until > now).then(|| until - now);
        let obstacles = Blockers {
            draining: !self.may_drop(),
            disputed: parts.gossip.are_owners_disputed(),
            scanning: !parts.disk.scanned.load(Ordering::Acquire),
            settling: left(self.readiness.settled_at(&self.parts.lookup.view.load())),
            holding: left(self.readiness.held_until()),
            back_off: self
                .paused_until
                .get(key)
                .max(self.fetch_at.get(key).filter(|_| wish == Action::Fetch))
                .and_then(left),
            trim: self.trim_at.get(key).map(|at| at.saturating_sub(now)),
            running: self.queue.is_running(key),
            relayed: self.relays.is_waiting(key),
            ahead: self.queue.ahead_of(key),
        };
        planned_action::intention(wish, unhindered.is_under_replicated(), parts.disk.watermarks().pressure(), obstacles)
    }

    /// Withdraws a failed claim on a key that no node has ever held.
    fn withdraw_failure(&self, key: &Key, KeyObservation { known, live, .. }: &KeyObservation) {
        let mine_failed = live.contains(&(self.parts.context.name.clone(), HolderState::Failed));
        let fetching = live.iter().any(|(_, state)| *state == HolderState::Fetching);
        if mine_failed && !known && !fetching {
            self.parts.registry.note_release(key.clone(), Why::Missing);
        }
    }

    fn renew(&mut self, key: Key) {
        let mut holders = self.parts.lookup.ready_holders(&key);
        holders.sort_by_key(|name| !self.parts.lookup.is_near(name));
        // Without holders, the origin would be asked.
        if !holders.is_empty() && self.renewed.insert(key.clone()) {
            debug!(%key, ?holders, "another node has a newer version");
            self.parts.updater.note_refresh(key, holders.into_vec());
        }
    }

    fn ensure(&self, key: Key, origin: OriginAccess, reason: UpdateReason) {
        debug!(%key, ?origin, ?reason, "a replica is missing here");
        self.parts.updater.note_ensure(key, origin, reason);
    }

    /// Drops the copies that are still surplus.
    fn trim(&mut self, keys: BTreeSet<Key>, until: Duration) {
        let now = self.parts.context.uptime();
        for key in keys {
            if now < until && self.promises.get(&key, now).is_none() && self.plan(&key).0 == Action::Trim {
                self.begin_removal(&key);
                drop_replica(&self.parts, key);
            }
        }
    }

    /// Returns the victims that the policy still allows to go. The actor decides this, so that it cannot vouch in between.
    fn approve(&mut self, mut victims: Vec<Candidate>, until: Duration, scope: Scope) -> Vec<Candidate> {
        let now = self.parts.context.uptime();
        let parts = &self.parts;
        if now >= until || !self.may_drop() {
            return Vec::new();
        }
        parts.traffic.count_reads();
        victims.retain(|victim| {
            candidates::is_current(parts, victim, scope, self.promises.get(&victim.key, now))
                && candidates::busy(parts, victim).is_none()
        });
        for victim in &victims {
            self.begin_removal(&victim.key);
            self.parts.disk.note_eviction(victim, until);
        }
        victims
    }

    /// Marks a copy for removal. From now on, this node does not vouch for it.
    fn begin_removal(&mut self, key: &Key) {
        self.parts.disk.leftovers().set(key, self.parts.context.uptime() + self.parts.context.config.trim_delay);
        self.parts.traffic.zone_copies().remove(key);
        self.trim_at.remove(key);
    }

    fn summarize(&self) -> Summary {
        let idle = self.is_settled()
            && self.dirty.is_empty()
            && self.queue.is_empty()
            && self.trim_at.is_empty()
            && self.relays.is_empty()
            && self.sweep.is_idle()
            && !self.sweep.is_due(self.parts.context.uptime());
        Summary {
            under_replicated: self.shortages.len(),
            tally: self.shortages.tally(self.parts.context.uptime(), |key| self.parts.lookup.ready_holders(key).len()),
            max_replicas: self.shortages.max_replicas(),
            idle,
            saves_space: self.saves_space(),
            waiting: self.queue.waiting(),
            running: self.queue.running(),
        }
    }
}
