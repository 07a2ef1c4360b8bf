//! The updater actor: admits work, runs it in tasks, and replies to waiting callers.
//!
//! Supervised by the node and restarted alone. A restart aborts the jobs, withdraws their `Fetching` claims and closes
//! the reply channels, so callers retry. *In*: `Ensure`, `Refresh` and `Remove` requests; `Finished` from jobs. *Out*:
//! claims to the registry, replies to callers, finished updates to the refresher. Invariants: those of [`Flights`],
//! [`OriginLimits`] and [`Lanes`]; a stalled job without waiters is cancelled.

mod slots;
mod state;

use std::{collections::BTreeMap, time::Duration};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::RngExt;
use tokio::sync::oneshot;
use tracing::debug;

use self::state::{Message, STALL_CHECK_INTERVAL, State};
use super::{
    Parts, failures, interrupted,
    job::{Outcome, Updated},
};
use crate::{
    core::{
        catalog::{KeyPattern, is_pattern},
        updater::{Admission, Flights, Lanes, OriginAccess, OriginLimits, Requeue, Work},
    },
    key::Key,
    net::wire::Ensured,
    provider::UpdateReason,
    runtime::ports::updater::{Queues, Request, Waiter},
    util::ticks,
};

/// The retry delay after a request is rejected.
const BUSY_BACKOFF: Duration = Duration::from_secs(1);

pub(crate) struct Updater;

impl Actor for Updater {
    type Msg = Message;
    type State = State;
    type Arguments = Parts;

    async fn pre_start(&self, myself: ActorRef<Message>, parts: Parts) -> Result<State, ActorProcessingErr> {
        let flights = Flights::new(parts.context.config.update_queue);
        let rng = parts.context.rng();
        let limits = OriginLimits::new(&parts.context.present.borrow().origin_limits);
        *parts.routing.origins.limits() = limits;
        let lanes = Lanes::new(&parts.context.config, parts.context.world.resources());
        ticks::send_every(&myself, STALL_CHECK_INTERVAL, || Message::CheckStalls);
        let running = BTreeMap::new();
        let tickets = BTreeMap::new();
        Ok(State { parts, flights, lanes, running, tickets, dispatch_at: None, myself, rng })
    }

    async fn post_start(&self, _myself: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        let parts = &state.parts;
        let aborted = parts.routing.running_updates.all();
        parts.routing.running_updates.clear();
        parts.registry.withdraw_fetching();
        for (key, _) in aborted {
            interrupted::recover(parts, key);
        }
        Ok(())
    }

    async fn handle(
        &self,
        _myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Asked(asked) => state.asked(asked.open()),
            Message::Finished { key, work, reason, outcome } => state.finish(&key, &work, reason, outcome),
            Message::Readable(key) => state.readable(&key),
            Message::CheckStalls => {
                state.check_stalls();
                failures::publish_problems(&state.parts);
            }
            Message::Dispatch => {
                state.dispatch_at = None;
                state.dispatch();
            }
        }
        state.start_jobs();
        Ok(())
    }
}

impl State {
    fn asked(&mut self, request: Request) {
        match request {
            Request::Ensure { key, origin, reason, reply } => self.admit(key, Work::Ensure { origin }, reason, reply),
            Request::Refresh { key, from, reason, reply } => self.admit(key, Work::Refresh { from }, reason, reply),
            Request::RefreshChanged { key, reply } => {
                let now = self.parts.context.uptime();
                let work = Work::Refresh { from: Vec::new() };
                let admitted = self.flights.admit(now, &key, work, UpdateReason::Request, Some(reply));
                self.follow_up(&key, admitted);
            }
            Request::Pinned(pin) => self.pinned(pin),
            Request::Remove { key } => self.admit(key, Work::Remove, UpdateReason::Rebalance, None),
            Request::Evict { key } => self.evict(key),
            Request::Acquire { ticket, reply } => self.acquire(ticket, reply),
            Request::Release { ticket } => self.release(&ticket),
            Request::LimitsChanged => {
                let limits = self.parts.context.present.borrow().origin_limits.clone();
                let freed = self.parts.routing.origins.limits().replace(self.parts.context.uptime(), &limits);
                for key in freed {
                    self.enqueue(&key);
                }
                self.dispatch();
            }
            Request::Lend { key } => self.lend(&key),
            Request::Reclaim { key, reply } => self.reclaim(&key, reply),
            Request::LacksSpace { key } => self.lacks_space(&key),
            Request::IdleAhead { key, reply } => {
                let _ = reply.send(self.idle_ahead(&key));
            }
            Request::Queues(reply) => {
                let backlog = self.flights.backlog(self.parts.context.uptime());
                let _ =
                    reply.send(Queues { backlog, lanes: self.lanes.statuses(), bottlenecks: self.lanes.bottlenecks() });
            }
        }
    }

    fn admit(&mut self, key: Key, work: Work, reason: UpdateReason, reply: Option<Waiter>) {
        self.parts.routing.validations.handovers.discard(&key);
        let removes = work == Work::Remove;
        if let Some((running, waiter)) = self.running.get(&key).zip(reply.as_ref()) {
            running.add_waiter(waiter, &self.parts.context.name);
        }
        let admitted = match failures::cached_reply(&self.parts, &key, &work, reason) {
            Some(cached) => self.flights.admit_in_backoff(&key, &work, cached, reason, reply),
            None => self.flights.admit(self.parts.context.uptime(), &key, work, reason, reply),
        };
        // The balancer repeats a removal by itself.
        if !self.follow_up(&key, admitted) && !removes {
            self.reject(key);
        } else if self.running.get(&key).is_some_and(|job| job.lacks_space) {
            self.lacks_space(&key);
        }
    }

    /// Lets the callers that can read from the origin go, while the job waits for an eviction.
    fn lacks_space(&mut self, key: &Key) {
        let Some(job) = self.running.get_mut(key) else { return };
        job.lacks_space = true;
        for waiter in self.flights.take_waiters(key, |waiter| waiter.interest.demand.can_bypass) {
            let _ = waiter.reply.send(failures::awaiting_space(&self.parts));
        }
    }

    /// Queues the job, or replies to a caller that was not admitted. Returns whether it was admitted.
    fn follow_up(&mut self, key: &Key, (admission, waiter): (Admission, Option<Waiter>)) -> bool {
        let reply = match admission {
            // Joining may change the work of a queued key, and with it the origin.
            Admission::Start | Admission::Reprioritize | Admission::Joined => {
                self.enqueue(key);
                return true;
            }
            Admission::Known(cached) => cached,
            Admission::Full => {
                debug!(%key, "the update queue is full");
                failures::later(&self.parts, "its update queue is full", BUSY_BACKOFF)
            }
        };
        if let Some(waiter) = waiter {
            let _ = waiter.reply.send(reply);
        }
        false
    }

    /// Ends the backoff of the keys that `pin` matches: the operator may have just created them or fixed their error.
    fn pinned(&mut self, pin: Key) {
        let mut backoff = self.parts.routing.origins.backoff();
        let keys = if is_pattern(&pin) {
            let pattern = KeyPattern::new(&pin);
            backoff.failed_keys().chain(self.running.keys()).filter(|key| pattern.matches(key)).cloned().collect()
        } else {
            vec![pin]
        };
        for key in &keys {
            backoff.reset(key);
            if let Some(running) = self.running.get_mut(key) {
                running.pinned = true;
            }
        }
        self.parts.balancer.keys_changed(keys);
    }

    fn acquire(&mut self, ticket: Key, reply: oneshot::Sender<()>) {
        if self.parts.routing.origins.limits().enter(self.parts.context.uptime(), &ticket, UpdateReason::Request) {
            let _ = reply.send(());
        } else {
            self.tickets.insert(ticket, reply);
            self.schedule_dispatch();
        }
    }

    fn release(&mut self, ticket: &Key) {
        self.tickets.remove(ticket);
        self.parts.routing.origins.limits().leave(ticket);
        self.dispatch();
    }

    /// Starts the queued removal of `key` without a slot, because all running jobs may be waiting for its space.
    fn evict(&mut self, key: Key) {
        self.admit(key.clone(), Work::Remove, UpdateReason::Rebalance, None);
        if matches!(self.flights.waiting(&key), Some((Work::Remove, _)))
            && let Some((work, reason)) = self.flights.start_next(&key)
        {
            self.lanes.leave(self.parts.context.uptime(), &key);
            self.start(key, work, reason);
        }
    }

    /// Queues the jobs that their origin's limits now allow.
    fn dispatch(&mut self) {
        let admitted = self.parts.routing.origins.limits().dispatch(self.parts.context.uptime());
        for (key, _) in admitted {
            self.enqueue(&key);
        }
        self.schedule_dispatch();
    }

    /// Queues the flight of a job that has ended without a result.
    fn requeue(&mut self, key: &Key, position: Requeue) {
        self.parts.registry.withdraw_fetching_of(key.clone());
        self.lanes.of(key).put_back(key, position);
        self.flights.put_back(key);
        self.enqueue(key);
        self.dispatch();
    }

    /// Handles the end of a job that was cancelled because it had no waiters.
    fn cancelled(&mut self, key: &Key) {
        self.parts.registry.withdraw_fetching_of(key.clone());
        interrupted::recover(&self.parts, key.clone());
        let (waiters, follows) = self.flights.finish_flight(key);
        if follows.is_some() {
            self.enqueue(key);
        }
        self.dispatch();
        // A caller asked for the key at the last moment.
        self.fetch_for(key, waiters, OriginAccess::Cached);
    }

    fn schedule_dispatch(&mut self) {
        let Some(at) = self.parts.routing.origins.limits().next_dispatch(self.parts.context.uptime()) else { return };
        if self.dispatch_at.is_none_or(|planned| at < planned) {
            self.dispatch_at = Some(at);
            self.myself.send_after(at.saturating_sub(self.parts.context.uptime()), || Message::Dispatch);
        }
    }

    /// Tells the balancer, which may have sent the request, to retry later.
    fn reject(&self, key: Key) {
        self.parts.balancer.pause(key.clone(), BUSY_BACKOFF);
        self.parts.balancer.update_finished(key);
    }

    fn finish(&mut self, key: &Key, work: &Work, reason: UpdateReason, outcome: Outcome) {
        self.parts.routing.origins.limits().leave(key);
        self.parts.routing.running_updates.end(key);
        let Some(job) = self.running.remove(key) else { return };
        if let Some(position) = self.retry_position(key, work, &job, &outcome) {
            return self.requeue(key, position);
        }
        self.lanes.leave(self.parts.context.uptime(), key);
        if matches!(outcome, Outcome::Cancelled) {
            return self.cancelled(key);
        }
        let (waiters, follows) = self.flights.finish_flight(key);
        if follows.is_some() {
            self.enqueue(key);
        }
        self.dispatch();
        if matches!(outcome, Outcome::Removed) {
            self.parts.balancer.removed(key.clone());
            self.parts.routing.origins.clear_problems(key);
        }
        let reply = match outcome {
            Outcome::Held(updated) => {
                self.parts.routing.origins.backoff().reset(key);
                if let Some(Updated { changed }) = updated {
                    self.parts.refresher.refreshed(key.clone(), changed);
                }
                Ensured::Ready(vec![self.parts.context.name.clone()])
            }
            // A caller asked for the key, or for a refresh of it, and still has to get it. The copy may
            // not be removed yet, and is as old as before.
            Outcome::GivenUp if !waiters.is_empty() => return self.fetch_for(key, waiters, OriginAccess::Bypass),
            Outcome::GivenUp => {
                // Its removal may have been requested while the refresh blocked it.
                self.admit(key.clone(), Work::Remove, UpdateReason::Rebalance, None);
                failures::failed(&self.parts, "the node no longer holds the key", Duration::ZERO)
            }
            // A caller may have asked for the key meanwhile.
            Outcome::Removed | Outcome::Declined | Outcome::Cancelled => {
                return self.fetch_for(key, waiters, OriginAccess::Cached);
            }
            Outcome::Failed(error) => {
                let reply = failures::record(&self.parts, key, work, error, self.rng.random());
                if job.pinned {
                    self.parts.routing.origins.backoff().reset(key);
                }
                if reason == UpdateReason::Repair && work.may_ask_origin() && waiters.is_empty() {
                    failures::fail_over_repair(&self.parts, key.clone());
                }
                // A caller asked while the job asked only peers.
                if *work == (Work::Ensure { origin: OriginAccess::PeersOnly }) && !waiters.is_empty() {
                    return self.fetch_for(key, waiters, OriginAccess::Cached);
                }
                reply
            }
        };
        for waiter in waiters {
            let _ = waiter.reply.send(reply.clone());
        }
        self.parts.balancer.update_finished(key.clone());
    }

    fn fetch_for(&mut self, key: &Key, waiters: Vec<Waiter>, origin: OriginAccess) {
        for waiter in waiters {
            self.admit(key.clone(), Work::Ensure { origin }, UpdateReason::Request, Some(waiter));
        }
        self.parts.balancer.update_finished(key.clone());
    }
}
