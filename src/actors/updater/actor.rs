//! The updater actor: admits work, runs it in tasks, answers the callers that wait.
//!
//! Supervised by the node and restarted alone: waiting callers see their reply port close and ask
//! again, and claims of `Fetching` that no job serves are withdrawn. *In*: `Ensure`, `Refresh`,
//! `Remove` from router, calls and balancer; `Finished` from the jobs. *Out*: claims to the
//! registry, answers to callers, finished updates to the refresher. Invariants: those of
//! [`Flights`], [`Upstreams`] and [`Shares`], and at most `updaters` jobs run at once. After each
//! message, free updaters take what may start. A job whose origin is at its limit is skipped. A job
//! that no caller wants any more is cancelled unless it makes progress. An actor that takes the place
//! of another one ends its jobs.

use std::{collections::BTreeMap, panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{RngExt, rngs::StdRng};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{Instrument, Span, debug, info};

use super::{
    Parts,
    job::{self, Outcome, Task, Updated},
};
use crate::{
    core::{
        balancer::PutOff,
        events::{What, Why},
        registry::{ClaimState, HolderState},
        updater::{Admission, Flights, LATER_MAX, OriginAccess, Shares, Upstreams, Work},
    },
    key::Key,
    net::wire::Ensured,
    operations::peer_client::NotHeld,
    provider::{Progress, UpdateError, UpdateReason},
    runtime::{
        mailbox::{Envelope, receives},
        ports::updater::{LastFailure, Request, Waiter},
    },
    util::trace,
};

/// How soon a caller should ask again if the queue is full, or if the key's failure is remembered.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// How often the actor checks which updates make progress, and which callers still wait.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How soon a caller should ask again for a key that the origin lacks or the operator does not
/// allow.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// The job for this key has ended.
    Finished { key: Key, work: Work, reason: UpdateReason, outcome: Outcome },
    /// It is time to check which updates make progress.
    Look,
    /// It is time to check which jobs may ask their origin now.
    CallIn,
}

receives!(Message: Asked(Request));

/// The claim in the ledger for a key that could not be fetched, and when the balancer checks it
/// again.
enum Claimed {
    Failure { why: String, pause: Duration },
    Nothing { pause: Duration },
}

/// A job that has an updater.
struct Running {
    progress: Progress,
    /// The progress at the last check.
    seen: u64,
    cancel: CancellationToken,
    /// Whether the job starts again after it has ended.
    gives_way: bool,
}

pub(crate) struct Updater;

pub(crate) struct State {
    parts: Parts,
    flights: Flights<Waiter>,
    upstreams: Upstreams,
    shares: Shares,
    running: BTreeMap<Key, Running>,
    /// When the next `CallIn` comes.
    call_at: Option<Duration>,
    myself: ActorRef<Message>,
    rng: StdRng,
}

impl Actor for Updater {
    type Msg = Message;
    type State = State;
    type Arguments = Parts;

    async fn pre_start(&self, myself: ActorRef<Message>, parts: Parts) -> Result<State, ActorProcessingErr> {
        parts.routing.running_updates.clear();
        parts.registry.withdraw_fetching();
        let flights = Flights::new(parts.context.config.update_queue);
        let rng = parts.context.rng();
        let upstreams = Upstreams::new(&parts.context.present.borrow().upstreams);
        let shares = Shares::new(parts.context.config.updaters, parts.context.config.stalled_fetch_patience);
        myself.send_interval(LOOK_INTERVAL, || Message::Look);
        let running = BTreeMap::new();
        Ok(State { parts, flights, upstreams, shares, running, call_at: None, myself, rng })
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
            Message::Look => state.look(),
            Message::CallIn => {
                state.call_at = None;
                state.call_in();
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
            Request::Remove { key } => self.admit(key, Work::Remove, UpdateReason::Rebalance, None),
            Request::LimitsChanged => {
                let freed = self.upstreams.replace(&self.parts.context.present.borrow().upstreams);
                for key in freed {
                    self.line_up(&key);
                }
                self.call_in();
            }
            Request::LastFailures { keys, reply } => {
                let _ = reply.send(keys.iter().map(|key| self.last_failure(key)).collect());
            }
            Request::Backlog(reply) => _ = reply.send(self.flights.backlog(self.parts.context.uptime())),
        }
    }

    fn admit(&mut self, key: Key, work: Work, reason: UpdateReason, reply: Option<Waiter>) {
        let (now, removes) = (self.parts.context.uptime(), work == Work::Remove);
        let (admission, waiter) = self.flights.admit(now, &key, work, reason, reply);
        let answer = |answer: Ensured| {
            if let Some(waiter) = waiter {
                let _ = waiter.reply.send(answer);
            }
        };
        match admission {
            // The work for a key that waits may have changed, and with it the origin that it asks.
            Admission::Start | Admission::Reprioritize | Admission::Joined => self.line_up(&key),
            Admission::Known(known) => {
                answer(known);
                self.turn_away(key);
            }
            Admission::Full => {
                debug!(%key, "the update queue is full");
                answer(self.later("its update queue is full".to_owned(), BUSY_PAUSE));
                // The balancer asks again for a removal.
                if !removes {
                    self.turn_away(key);
                }
            }
        }
    }

    /// Makes `key` wait for an updater, unless it has one or its origin is at its limit.
    fn line_up(&mut self, key: &Key) {
        let Some((work, reason)) = self.flights.waiting(key) else { return };
        let provider = self.parts.context.provider.as_ref().filter(|_| work.may_ask_origin());
        let origin = provider.map(|provider| provider.origin_of(key));
        self.shares.queue(key, origin, reason);
    }

    /// Starts the jobs for which there are updaters, unless they wait for their origins.
    fn start_jobs(&mut self) {
        let now = self.parts.context.uptime();
        while self.shares.vacancies() > 0 {
            let Some(key) = self.shares.next(now).cloned() else { return };
            let asks = self.flights.waiting(&key).map(|(work, reason)| (work.may_ask_origin(), reason));
            let may = asks.is_some_and(|(asks, reason)| !asks || self.upstreams.enter(now, &key, reason));
            // Of several callers, one has the update in its trace.
            let cause = self.flights.waiters(&key).first().map_or_else(Span::none, |waiter| waiter.cause.clone());
            let taken = if may { self.flights.start_next(&key) } else { None };
            let Some((work, reason)) = taken else {
                self.shares.leave(now, &key);
                self.call_later();
                continue;
            };
            self.shares.start(now, &key);
            let (progress, cancel) = (Progress::default(), CancellationToken::new());
            let job = Task {
                key: key.clone(),
                work,
                reason,
                cause,
                progress: progress.clone(),
                cancel: cancel.clone(),
                not_held: NotHeld::default(),
            };
            self.parts.routing.running_updates.begin(&key, progress.clone(), now, self.spawn(job));
            let running = Running { progress, seen: 0, cancel, gives_way: false };
            self.running.insert(key, running);
        }
    }

    fn spawn(&self, job: Task) -> AbortOnDropHandle<()> {
        let (parts, updater) = (self.parts.clone(), self.myself.clone());
        AbortOnDropHandle::new(tokio::spawn(async move {
            let span = trace::span!(parent: &job.cause, "update", key = %job.key, reason = ?job.reason);
            let run = AssertUnwindSafe(job::run(&parts, &job).instrument(span)).catch_unwind();
            // Jobs are given up before the actors are stopped, in the order in which they began.
            let Some(ended) = parts.context.stop.run_until_cancelled(run).await else { return };
            let outcome = ended.unwrap_or_else(|_| Outcome::Failed(UpdateError::Failed("the update panicked".into())));
            let Task { key, work, reason, .. } = job;
            let _ = updater.send_message(Message::Finished { key, work, reason, outcome });
        }))
    }

    /// Queues the jobs whose origin has a free place now.
    fn call_in(&mut self) {
        for (key, _) in self.upstreams.call(self.parts.context.uptime()) {
            self.line_up(&key);
        }
        self.call_later();
    }

    /// Cancels jobs that no caller wants any more and that make no progress, and jobs that have to
    /// give way to other origins.
    fn look(&mut self) {
        let now = self.parts.context.uptime();
        for (key, running) in &mut self.running {
            let mark = running.progress.mark();
            if std::mem::replace(&mut running.seen, mark) != mark {
                self.shares.moved(now, key);
            }
        }
        for (key, runs) in self.flights.abandoned(|waiter| !waiter.reply.is_closed()) {
            if !runs {
                debug!(%key, "no request waits for it any more; it is not fetched");
                self.flights.finish_flight(&key);
                self.upstreams.leave(&key);
                self.shares.leave(now, &key);
            } else if self.shares.still_for(now, &key) >= self.parts.context.config.stalled_fetch_patience {
                self.cancel(&key, false);
            }
        }
        if !self.running.values().any(|running| running.gives_way)
            && let Some(key) = self.shares.to_give_way(now).cloned()
        {
            self.cancel(&key, true);
        }
        self.call_in();
    }

    fn cancel(&mut self, key: &Key, gives_way: bool) {
        let Some(running) = self.running.get_mut(key).filter(|running| !running.cancel.is_cancelled()) else { return };
        info!(%key, gives_way, "an update that makes no progress is cancelled");
        running.gives_way = gives_way;
        running.cancel.cancel();
    }

    /// A job ended because it was cancelled.
    fn cancelled(&mut self, key: &Key, gives_way: bool) {
        self.parts.registry.withdraw_fetching_of(key.clone());
        if gives_way {
            self.flights.put_back(key);
            self.line_up(key);
            return self.call_in();
        }
        let (waiters, follows) = self.flights.finish_flight(key);
        if follows.is_some() {
            self.line_up(key);
        }
        self.call_in();
        // A caller asked for the key at the last moment.
        self.fetch_for(key, waiters, OriginAccess::Cached);
    }

    fn call_later(&mut self) {
        let Some(at) = self.upstreams.next_call() else { return };
        if self.call_at.is_none_or(|planned| at < planned) {
            self.call_at = Some(at);
            self.myself.send_after(at.saturating_sub(self.parts.context.uptime()), || Message::CallIn);
        }
    }

    /// Reports to the balancer, which may have sent the request, that it is refused for now.
    fn turn_away(&self, key: Key) {
        self.parts.balancer.put_off(key.clone(), PutOff::All, BUSY_PAUSE);
        self.parts.balancer.update_finished(key);
    }

    fn failed(&self, reason: &str, retry_after: Duration) -> Ensured {
        let retry_after_ms = u32::try_from(retry_after.as_millis()).unwrap_or(u32::MAX);
        Ensured::Failed { node: self.parts.context.name.clone(), reason: reason.to_owned(), retry_after_ms }
    }

    fn later(&self, reason: String, retry_after: Duration) -> Ensured {
        let retry_after_ms = u32::try_from(retry_after.as_millis()).unwrap_or(u32::MAX);
        Ensured::Later { node: self.parts.context.name.clone(), reason, retry_after_ms }
    }

    fn finish(&mut self, key: &Key, work: &Work, reason: UpdateReason, outcome: Outcome) {
        self.upstreams.leave(key);
        self.parts.routing.running_updates.end(key);
        let gives_way = self.running.remove(key).is_some_and(|running| running.gives_way);
        if matches!(outcome, Outcome::Cancelled) && gives_way {
            self.shares.put_back(key, reason);
        } else {
            self.shares.leave(self.parts.context.uptime(), key);
        }
        if matches!(outcome, Outcome::Cancelled) {
            return self.cancelled(key, gives_way);
        }
        let (waiters, follows) = self.flights.finish_flight(key);
        if follows.is_some() {
            self.line_up(key);
        }
        self.call_in();
        let answer = match outcome {
            Outcome::Held(updated) => {
                let wait = self.flights.succeeded(self.parts.context.uptime(), key, work);
                if let Some(Updated { changed }) = updated {
                    self.parts.refresher.refreshed(key.clone(), changed);
                }
                if let Some(wait) = wait {
                    self.parts.refresher.put_off(key.clone(), wait);
                }
                Ensured::Ready(vec![self.parts.context.name.clone()])
            }
            // A caller asked for the key, or for a refresh of it, and still has to get it. The copy may
            // not be removed yet, and is as old as before.
            Outcome::GivenUp if !waiters.is_empty() => return self.fetch_for(key, waiters, OriginAccess::Bypass),
            Outcome::GivenUp => {
                // Its removal may have been requested while the refresh blocked it.
                self.admit(key.clone(), Work::Remove, UpdateReason::Rebalance, None);
                self.failed("it gave the key up", Duration::ZERO)
            }
            // A caller may have asked for the key meanwhile.
            Outcome::Removed | Outcome::Declined | Outcome::Cancelled => {
                return self.fetch_for(key, waiters, OriginAccess::Cached);
            }
            Outcome::Failed(error) => {
                let answer = self.record(key, work, reason, error);
                // A caller asked while the job asked only peers.
                if *work == (Work::Ensure { origin: OriginAccess::PeersOnly }) && !waiters.is_empty() {
                    return self.fetch_for(key, waiters, OriginAccess::Cached);
                }
                answer
            }
        };
        for waiter in waiters {
            let _ = waiter.reply.send(answer.clone());
        }
        self.parts.balancer.update_finished(key.clone());
    }

    fn fetch_for(&mut self, key: &Key, waiters: Vec<Waiter>, origin: OriginAccess) {
        for waiter in waiters {
            self.admit(key.clone(), Work::Ensure { origin }, UpdateReason::Request, Some(waiter));
        }
        self.parts.balancer.update_finished(key.clone());
    }

    /// Remembers a failure and writes it to the ledger, unless the job was the refresh of a held
    /// key.
    fn record(&mut self, key: &Key, work: &Work, reason: UpdateReason, error: UpdateError) -> Ensured {
        let now = self.parts.context.uptime();
        // Peers do not speak for the origin.
        let error = match error {
            UpdateError::NotFound | UpdateError::Later { .. } if !work.may_ask_origin() => {
                UpdateError::Unavailable(error.to_string())
            }
            error => error,
        };
        let (answer, claim) = match error {
            UpdateError::NotFound => {
                if matches!(work, Work::Ensure { .. }) {
                    self.flights.remember_absence(now, key, self.parts.context.config.not_found_ttl);
                }
                (Ensured::NotFound, Claimed::Nothing { pause: REFUSED_PAUSE })
            }
            UpdateError::Forbidden(why) => {
                let (answer, ttl) = (Ensured::Forbidden(why.clone()), self.parts.context.config.not_found_ttl);
                self.flights.remember_refusal(now, key, answer, ttl);
                (Ensured::Forbidden(why), Claimed::Nothing { pause: REFUSED_PAUSE })
            }
            UpdateError::Later { reason: why, after } => {
                let pause = after.clamp(BUSY_PAUSE, LATER_MAX);
                let answer = self.later(why, pause);
                self.flights.remember_later(now, key, answer.clone(), pause);
                // It may not wait for the answer any more.
                self.parts.refresher.put_off(key.clone(), pause);
                // A claim of failure would make the next owner ask the origin, too.
                (answer, Claimed::Nothing { pause })
            }
            UpdateError::Unavailable(why)
            | UpdateError::NoRoom(why)
            | UpdateError::Failed(why)
            | UpdateError::Denied(why) => {
                let jitter = self.rng.random::<f64>();
                let provisional = self.failed(&why, Duration::ZERO);
                let pause = self.flights.remember_failure(now, key, work, provisional, jitter);
                (self.failed(&why, pause), Claimed::Failure { why, pause })
            }
        };
        let held = self.parts.lookup.own_claim(key).is_some_and(HolderState::has_it);
        if held && let Some(why) = in_words(&answer) {
            self.parts.events.note(&What::NotRefreshed(key.clone(), why));
        }
        if !held {
            self.amend_claim(key, work, reason, claim);
        } else if !work.may_ask_origin() {
            // The balancer does not have the newer version copied again at once.
            let (Claimed::Failure { pause, .. } | Claimed::Nothing { pause }) = claim;
            self.parts.balancer.put_off(key.clone(), PutOff::All, pause);
        }
        answer
    }

    fn last_failure(&self, key: &Key) -> Option<LastFailure> {
        let (answer, since) = self.flights.last_failure(key)?;
        Some(LastFailure { reason: in_words(answer)?, since })
    }

    fn amend_claim(&self, key: &Key, work: &Work, reason: UpdateReason, claim: Claimed) {
        let (Claimed::Failure { pause, .. } | Claimed::Nothing { pause }) = claim;
        let what = if work.may_ask_origin() { PutOff::Fetches } else { PutOff::All };
        self.parts.balancer.put_off(key.clone(), what, pause);
        match claim {
            Claimed::Failure { why, pause } => {
                let pause_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
                let state = ClaimState::failed(&why, self.parts.context.world.unix_ms().saturating_add(pause_ms));
                debug!(%key, ?reason, ?pause, "will be tried again");
                self.parts.registry.note_claim(key.clone(), state, Why::Missing);
            }
            Claimed::Nothing { .. } => self.parts.registry.note_release(key.clone(), Why::Missing),
        }
    }
}

/// Why a key could not be fetched.
fn in_words(answer: &Ensured) -> Option<String> {
    match answer {
        Ensured::NotFound => Some("the origin has no such key".to_owned()),
        Ensured::Forbidden(why) => Some(format!("it may not be fetched: {why}")),
        Ensured::Failed { reason, .. } | Ensured::Later { reason, .. } => Some(reason.clone()),
        Ensured::Ready(_) | Ensured::Pending => None,
    }
}
