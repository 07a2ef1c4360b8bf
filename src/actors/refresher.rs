//! The refresher: refreshes held keys from their origins at the configured intervals.
//!
//! Supervised by the node and restarted alone; it exists only if a policy is set. It can find out
//! again everything that it keeps, except the times of the last refreshes: after a restart it draws
//! them at random. *In*: finished updates from the updater; its own walk over the known keys.
//! *Out*: refreshes, first here and then at the other holders; the end of keys that the origin has deleted.
//!
//! Invariants: only the first ready holder of a key asks the origin; at most half of the updaters
//! work on refreshes, and the pool prefers requests and repairs; a walk is a small slice at a time.

use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{RngExt, rngs::StdRng};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use crate::{
    config::Changeable,
    core::{catalog::Intent, refresh::Schedule, registry::HolderState},
    key::{Key, NodeName},
    operations::{
        pages::{Page, page},
        spread,
        update::{self, update_held},
    },
    route_error::RouteError,
    runtime::{
        mailbox::{Envelope, receives},
        ports::refresher::Request,
        shared::parts,
    },
};

/// How often the actor looks for keys that are due.
const TICK: Duration = Duration::from_millis(100);
/// Pause between two slices of a walk: a million keys take less than a minute and a few percent of
/// a core.
const PACE: Duration = Duration::from_millis(10);
/// Time between two walks. The actor is notified of keys that arrive while the node runs; a walk
/// finds the older ones.
const WALK_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// A part of all keys.
    Walked(Page),
    /// A refresh that this actor asked for has ended. `deleted`: the origin has this key no more.
    Ended { deleted: Option<Key> },
    /// Look for keys that are due.
    Tick,
}

receives!(Message: Asked(Request));

parts! {
    /// What the refresher uses of the node.
    pub(crate) struct Parts {
        takes: context, lookup, routing;
        asks: registry;
    }
}

pub(crate) struct Arguments {
    pub(crate) parts: Parts,
    pub(crate) update: update::Parts,
    pub(crate) spread: spread::Parts,
}

pub(crate) struct Refresher;

pub(crate) struct State {
    parts: Parts,
    update: update::Parts,
    spread: spread::Parts,
    myself: ActorRef<Message>,
    schedule: Schedule,
    /// Tells when the policies may have changed; all keys are looked at again then.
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
        let Arguments { parts, update, spread } = args;
        myself.send_interval(TICK, || Message::Tick);
        let (next_walk, rng) = (parts.context.uptime(), parts.context.rng());
        let (schedule, present) = (Schedule::default(), parts.context.present.subscribe());
        Ok(State { parts, update, spread, myself, schedule, present, running: 0, walking: false, next_walk, rng })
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
                Request::PutOff { key, pause } => {
                    state.schedule.put_off(&key, state.parts.context.uptime() + pause);
                }
                Request::Due { key, reply } => {
                    _ = reply.send(state.schedule.due_in(state.parts.context.uptime(), &key))
                }
            },
            Message::Walked(page) => state.walked(page),
            Message::Ended { deleted } => {
                state.running -= 1;
                deleted.iter().for_each(|key| state.deleted(key));
                state.ask_for_due();
            }
            Message::Tick => state.tick(),
        }
        Ok(())
    }
}

impl State {
    fn refreshed(&mut self, key: &Key, changed: Option<bool>) {
        let chance = self.rng.random();
        if let Some(policy) = self.parts.context.present.borrow().refresh_policy(key) {
            self.schedule.refreshed(self.parts.context.uptime(), key, policy, changed, chance);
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
        let (registry, myself) = (self.parts.registry.clone(), self.myself.clone());
        let slice = self.parts.context.limits.slice_keys;
        self.parts.context.spawn(async move {
            tokio::time::sleep(PACE).await;
            let page = page(&registry, after, slice).await.unwrap_or_default();
            let _ = myself.send_message(Message::Walked(page));
        });
    }

    fn walked(&mut self, page: Page) {
        let (now, present) = (self.parts.context.uptime(), self.parts.context.present.borrow());
        for key in &page.keys {
            match present.refresh_policy(key) {
                Some(policy) if self.is_ready(key) => self.schedule.learn(now, key, policy, self.rng.random()),
                Some(_) => {}
                None => self.schedule.forget(key),
            }
        }
        drop(present);
        match page.next {
            Some(next) => self.ask_for_keys(Some(next)),
            None => (self.walking, self.next_walk) = (false, now + WALK_INTERVAL),
        }
    }

    /// Refreshes the keys that are due and that this node has to refresh, as far as updaters are
    /// free.
    fn ask_for_due(&mut self) {
        let now = self.parts.context.uptime();
        // Before that, this node may wrongly take holders for dead that would ask the origin as
        // well.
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
            if self.parts.routing.running_updates.is_running(&key) {
                // That update may make this one needless. If it is a copy, its source looks outdated until its claim arrives.
                self.schedule.hasten(&key, now + TICK);
            } else {
                self.refresh(key, holders);
            }
        }
    }

    /// The origin has deleted `key`: all copies go when it has been so for the set time.
    fn deleted(&mut self, key: &Key) {
        let (now, kept) = (self.parts.context.uptime(), self.parts.context.present.borrow().drop_deleted);
        if kept.is_zero() || self.parts.lookup.policy.pinned(key).is_some() {
            return;
        }
        let goes = self.schedule.deleted(now, key) + kept;
        if now < goes {
            return self.schedule.hasten(key, goes);
        }
        info!(%key, "its origin has deleted it; all copies are dropped");
        self.schedule.forget(key);
        let (spread, key) = (self.spread.clone(), key.clone());
        self.parts.context.spawn(async move {
            if let Err(error) = spread::write(&spread, key.clone(), Intent::Forget).await {
                // The next refresh finds it deleted again.
                warn!(%key, %error, "the copies of a deleted key stay for now");
            }
        });
    }

    fn is_ready(&self, key: &Key) -> bool {
        self.parts.lookup.own_claim(key).is_some_and(HolderState::is_there)
    }

    fn refresh(&mut self, key: Key, holders: Vec<NodeName>) {
        self.running += 1;
        let (update, myself) = (self.update.clone(), self.myself.clone());
        let patience = self.parts.context.config.update_timeout;
        self.parts.context.spawn(async move {
            let outcome = update_held(&update, &key, holders, patience).await;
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
