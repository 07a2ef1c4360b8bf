//! The refresher: refreshes held keys from their origins at the configured intervals.
//!
//! Supervised by the node and restarted alone; it runs only if a policy or `drop_deleted` is set. After a restart, it picks
//! due times at random.
//! *In*: finished updates; its own scan of the known keys. *Out*: refreshes, first here and then at the other
//! holders; forgets of keys that the origin has deleted.
//!
//! Invariants: only the first ready holder of a key asks the origin; at most half of the updaters
//! work on refreshes, and the pool prefers requests and repairs; a walk is a small slice at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{RngExt, rngs::StdRng};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use crate::{
    config::{Changeable, RefreshPolicy},
    core::{
        membership::OriginProblemKind,
        refresh::{Schedule, Verdict},
        registry::HolderState,
    },
    key::{Key, NodeName},
    operations::{
        activity, forget,
        pages::{Page, page},
        survey::{Parts, Stake, survey},
        update::{self, update_held},
    },
    route_error::RouteError,
    runtime::{
        mailbox::{Envelope, receives},
        ports::refresher::Request,
    },
    util::{ticks, ttl_map::TtlMap},
};

/// How often the actor looks for keys that are due.
const TICK: Duration = Duration::from_millis(100);
/// Pause between two slices of a walk: a million keys take less than a minute and a few percent of
/// a core.
const SLICE_INTERVAL: Duration = Duration::from_millis(10);
/// Time between two walks. The actor is notified of keys that arrive while the node runs; a walk
/// finds the older ones.
const WALK_INTERVAL: Duration = Duration::from_secs(60);
/// The longest time for which the verdict of a survey is reused.
const VERDICT_TTL: Duration = Duration::from_secs(600);
const VERDICTS_MAX: usize = 1_024;

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// A part of all keys.
    Walked(Page),
    /// A refresh has ended or was skipped. `deleted` is its key if the origin no longer has it.
    Ended { deleted: Option<Key> },
    /// The survey of an origin has ended.
    Surveyed { origin: String, began: Duration, verdict: Option<Verdict> },
    /// Look for keys that are due.
    Tick,
}

receives!(Message: Asked(Request));

pub(crate) struct Arguments {
    pub(crate) parts: Parts,
    pub(crate) update: update::Parts,
    pub(crate) forget: forget::Parts,
    pub(crate) activity: activity::Parts,
}

pub(crate) struct Refresher;

pub(crate) struct State {
    parts: Parts,
    update: update::Parts,
    forget: forget::Parts,
    activity: activity::Parts,
    /// The origins that are being surveyed, with the deleted keys that wait for the verdict.
    surveys: BTreeMap<String, BTreeSet<Key>>,
    /// The last verdict for each origin, and when its survey began.
    verdicts: TtlMap<String, (Verdict, Duration)>,
    myself: ActorRef<Message>,
    schedule: Schedule,
    /// Signals changed policies, which trigger a new scan.
    present: watch::Receiver<Changeable>,
    running: usize,
    walking: bool,
    next_walk: Duration,
    rng: StdRng,
}

impl Actor for Refresher {
    type Msg = Message;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, myself: ActorRef<Message>, args: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { parts, update, forget, activity } = args;
        ticks::send_every(&myself, TICK, || Message::Tick);
        let next_walk = parts.context.uptime();
        let rng = parts.context.rng();
        let schedule = Schedule::default();
        let present = parts.context.present.subscribe();
        Ok(State {
            parts,
            update,
            forget,
            activity,
            surveys: BTreeMap::new(),
            verdicts: TtlMap::new(VERDICTS_MAX),
            myself,
            schedule,
            present,
            running: 0,
            walking: false,
            next_walk,
            rng,
        })
    }

    async fn handle(
        &self,
        _myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Asked(asked) => match asked.open() {
                Request::Refreshed { key, changed } => state.refreshed(&key, changed),
                Request::Deleted(key) => state.schedule_drop(&key),
                Request::Due { key, reply } => {
                    let _ = reply.send(state.schedule.due_in(state.parts.context.uptime(), &key));
                }
            },
            Message::Walked(page) => state.walked(page),
            Message::Ended { deleted } => {
                state.running -= 1;
                for key in deleted.iter() {
                    state.deleted(key);
                }
                state.ask_for_due();
            }
            Message::Surveyed { origin, began, verdict } => state.surveyed(origin, began, verdict),
            Message::Tick => state.tick(),
        }
        Ok(())
    }
}

impl State {
    fn refreshed(&mut self, key: &Key, changed: Option<bool>) {
        if self.schedule.deleted_since(key).is_some() {
            // Access to the origin may be back.
            self.verdicts.remove(&self.parts.routing.origins.name_of(key));
        }
        let chance = self.rng.random();
        if let Some(policy) = self.parts.context.present.borrow().refresh_policy(key) {
            self.schedule.refreshed(self.parts.context.uptime(), key, policy, changed, chance);
        } else {
            self.schedule.forget(key);
        }
    }

    fn tick(&mut self) {
        let has_changed = self.present.has_changed().unwrap_or_default();
        if !self.walking && (has_changed || self.parts.context.uptime() >= self.next_walk) {
            self.walking = true;
            self.present.mark_unchanged();
            self.ask_for_keys(None);
        }
        self.ask_for_due();
    }

    fn ask_for_keys(&self, after: Option<Key>) {
        let registry = self.parts.registry.clone();
        let myself = self.myself.clone();
        let slice = self.parts.context.limits.slice_keys;
        self.parts.context.spawn(async move {
            tokio::time::sleep(SLICE_INTERVAL).await;
            let page = page(&registry, after, slice).await.unwrap_or_default();
            let _ = myself.send_message(Message::Walked(page));
        });
    }

    fn walked(&mut self, page: Page) {
        let now = self.parts.context.uptime();
        let present = self.parts.context.present.borrow();
        for key in &page.keys {
            match present.refresh_policy(key) {
                Some(policy) if self.is_ready(key) => self.schedule.learn(now, key, policy, self.rng.random()),
                Some(_) => {}
                None if self.schedule.deleted_since(key).is_some() && !present.drop_deleted.is_zero() => {}
                None => self.schedule.forget(key),
            }
        }
        drop(present);
        match page.next {
            Some(next) => self.ask_for_keys(Some(next)),
            None => {
                self.walking = false;
                self.next_walk = now + WALK_INTERVAL;
            }
        }
    }

    /// Refreshes the keys that are due and that this node has to refresh, as far as updaters are
    /// free.
    fn ask_for_due(&mut self) {
        let now = self.parts.context.uptime();
        // Until membership settles, another holder may also consider itself the first.
        if now < self.parts.lookup.settled_at() {
            return;
        }
        for _ in 0..self.parts.context.limits.slice_keys {
            if self.running >= (self.parts.context.config.updaters / 2).max(1) {
                return;
            }
            let Some(key) = self.schedule.take_due(now) else { return };
            if !self.is_ready(&key) {
                self.schedule.forget(&key);
                continue;
            }
            let holders = self.parts.lookup.holders_by_preference(&key);
            if holders.first() != Some(&self.parts.context.name) {
                continue;
            }
            if let Some(wait) = self.parts.routing.origins.rate_limit(&key) {
                self.schedule.postpone(&key, now + wait);
            } else if self.parts.routing.running_updates.is_running(&key) {
                // That update may make this one needless. If it is a copy, its source looks outdated until its claim
                // arrives.
                self.schedule.advance_to(&key, now + TICK);
            } else {
                self.refresh(key, holders);
            }
        }
    }

    /// Plans to check a deleted key again after `drop_deleted`, even if no policy refreshes it.
    fn schedule_drop(&mut self, key: &Key) {
        let now = self.parts.context.uptime();
        let present = self.parts.context.present.borrow();
        let is_kept = present.drop_deleted.is_zero() || self.parts.lookup.policy.pinned(key).is_some();
        if !is_kept && self.schedule.deleted_since(key).is_none() {
            let default = RefreshPolicy::every(present.drop_deleted);
            self.schedule.learn(now, key, present.refresh_policy(key).unwrap_or(&default), 1.0);
            self.schedule.deleted(now, key);
            self.schedule.advance_to(key, now + present.drop_deleted);
        }
    }

    /// Handles a key that its origin lacks. Its copies are dropped after `drop_deleted`, if a survey agrees.
    fn deleted(&mut self, key: &Key) {
        let now = self.parts.context.uptime();
        let kept = self.parts.context.present.borrow().drop_deleted;
        if kept.is_zero() || self.parts.lookup.policy.pinned(key).is_some() {
            return;
        }
        let since = self.schedule.deleted(now, key);
        if now < since + kept {
            return self.schedule.advance_to(key, since + kept);
        }
        let origin = self.parts.routing.origins.name_of(key);
        // A survey from before the key disappeared says nothing about why it did.
        match self.verdicts.get(&origin, now).filter(|(_, began)| *began >= since).map(|(verdict, _)| *verdict) {
            Some(Verdict::Deleted) => self.drop_copies(key.clone()),
            Some(Verdict::Vanished) => {
                let reason = "not found, like most keys of its origin; the node's credentials may have lost access, so the copies are kept";
                self.parts.routing.origins.failing().insert(now, &origin, key, OriginProblemKind::Vanished, reason);
            }
            None => self.await_survey(origin, key.clone()),
        }
    }

    fn await_survey(&mut self, origin: String, key: Key) {
        let is_running = self.surveys.contains_key(&origin);
        self.surveys.entry(origin.clone()).or_default().insert(key.clone());
        if is_running {
            return;
        }
        let parts = self.parts.clone();
        let activity = self.activity.clone();
        let myself = self.myself.clone();
        self.parts.context.spawn(async move {
            let began = parts.context.uptime();
            let verdict = survey(&parts, &activity, &key, Stake::Copies).await;
            let _ = myself.send_message(Message::Surveyed { origin, began, verdict });
        });
    }

    /// Applies a verdict to the keys that wait for it. Without one, they stay until their next refresh.
    fn surveyed(&mut self, origin: String, began: Duration, verdict: Option<Verdict>) {
        let mut keys = self.surveys.remove(&origin).unwrap_or_default();
        keys.retain(|key| self.schedule.deleted_since(key).is_some());
        let Some(verdict) = verdict else { return };
        if verdict == Verdict::Vanished {
            warn!(%origin, "most keys of the origin have disappeared; keeping their copies; check this node's credentials");
        }
        let ttl = self.parts.context.present.borrow().drop_deleted.clamp(Duration::from_secs(1), VERDICT_TTL);
        self.verdicts.insert(origin, (verdict, began), self.parts.context.uptime(), ttl);
        for key in keys.iter() {
            self.deleted(key);
        }
    }

    fn drop_copies(&mut self, key: Key) {
        info!(%key, "deleted at the origin; dropping all copies");
        self.schedule.forget(&key);
        let parts = self.forget.clone();
        self.parts.context.spawn(async move {
            if let Err(error) = forget::key(&parts, &key).await {
                warn!(%key, %error, "cannot drop the copies of a deleted key; retrying after its next refresh");
            }
        });
    }

    /// Returns how long `key` must have been unused for its due refresh to be skipped, if it may be skipped at all.
    fn skip_if_idle_for(&self, key: &Key) -> Option<Duration> {
        let idle = self.parts.context.present.borrow().refresh_policy(key)?.idle?;
        let may_skip = self.schedule.may_skip(self.parts.context.uptime(), key)
            && self.parts.lookup.policy.pinned(key).is_none()
            && self.parts.routing.origins.failing().get(key).is_none();
        may_skip.then_some(idle)
    }

    fn is_ready(&self, key: &Key) -> bool {
        self.parts.lookup.own_claim(key).is_some_and(HolderState::is_there)
    }

    fn refresh(&mut self, key: Key, holders: Vec<NodeName>) {
        self.running += 1;
        let update = self.update.clone();
        let myself = self.myself.clone();
        let timeout = self.parts.context.config.update_timeout;
        let activity = self.activity.clone();
        let idle = self.skip_if_idle_for(&key);
        self.parts.context.spawn(async move {
            if let Some(idle) = idle
                && is_idle(&activity, &key, &holders, idle).await
            {
                let _ = myself.send_message(Message::Ended { deleted: None });
                return;
            }
            let outcome = update_held(&update, &key, holders, timeout).await;
            let is_deleted = matches!(outcome, Some(Err(RouteError::Deleted { .. })));
            match outcome {
                Some(Ok(replicas)) => {
                    for replica in replicas.iter().filter(|replica| replica.error.is_some()) {
                        debug!(%key, node = %replica.node, error = ?replica.error, "a copy was not refreshed");
                    }
                }
                Some(Err(error)) => debug!(%key, %error, "not refreshed"),
                // A key that was forgotten meanwhile does not come back through its refresh.
                None => debug!(%key, "not refreshed: no node holds it any more"),
            }
            let _ = myself.send_message(Message::Ended { deleted: is_deleted.then_some(key) });
        });
    }
}

/// Returns whether all `holders` confirm that no client has requested `key` for `idle`.
async fn is_idle(parts: &activity::Parts, key: &Key, holders: &[NodeName], idle: Duration) -> bool {
    for holder in holders {
        let Some(activity) = activity::at(parts, holder, key).await else { return false };
        if activity.idle_seconds.is_some_and(|seconds| seconds <= idle.as_secs()) {
            return false;
        }
    }
    true
}
