//! Gives jobs their slots, and takes them back from jobs that stall or wait for another key.

use std::{collections::BTreeSet, future::pending, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt;
use tokio::sync::{oneshot, watch};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{Instrument, Span, debug, info};

use super::state::{Message, Running, STALL_CHECK_INTERVAL, Slot, State};
use crate::{
    actors::updater::job::{self, Outcome, Task},
    core::updater::{Consumer, Priority, Requeue, Signal, Work, lane_for},
    key::Key,
    operations::peer_client::NotHeld,
    provider::{Lane, Progress, UpdateError, UpdateReason},
    runtime::nested::Enclosing,
    util::trace,
};

impl State {
    /// Queues `key` for a slot, if it needs one. A ticket needs none, and is granted at once.
    pub(super) fn enqueue(&mut self, key: &Key) {
        if let Some(reply) = self.tickets.remove(key) {
            let _ = reply.send(());
        }
        let needs_slot = self.running.get(key).is_none_or(|job| matches!(job.slot, Slot::Reclaimed { .. }));
        let Some((work, reason, _)) = self.flights.current(key).filter(|_| needs_slot) else { return };
        let context = &self.parts.context;
        let mut priority = Priority::from(reason);
        if reason == UpdateReason::Request {
            let mut consumers = self.flights.waiters(key).iter().map(|waiter| waiter.interest.demand.consumer);
            priority.consumer = consumers.find(|one| *one != Consumer::Background).unwrap_or(Consumer::Background);
        }
        let provider = context.provider.as_ref();
        let origin = provider.filter(|_| work.may_ask_origin()).map(|provider| provider.origin_of(key));
        let first = provider.filter(|_| context.config.lanes).map_or(Lane::Updaters, |provider| provider.lane(key));
        self.lanes.queue(context.uptime(), key, lane_for(first, work), origin, priority);
    }

    /// Starts queued jobs while slots are free and origin limits allow.
    pub(super) fn start_jobs(&mut self) {
        let now = self.parts.context.uptime();
        while let Some(key) = self.lanes.next(now) {
            let (work, reason, since) = self.flights.current(&key).expect("a queued key has a flight");
            if work.may_ask_origin() && !self.parts.routing.origins.limits().enter(now, &key, reason) {
                self.lanes.set_aside(now, &key);
                self.schedule_dispatch();
            } else if let Some((work, reason)) = self.flights.start_next(&key) {
                self.lanes.start(now, &key, since);
                self.start(key, work, reason);
            } else {
                self.lanes.of(&key).start(now, &key);
                self.running.entry(key).and_modify(|job| job.slot = Slot::Held);
            }
        }
    }

    pub(super) fn start(&mut self, key: Key, work: Work, reason: UpdateReason) {
        let parts = &self.parts;
        let waiters = self.flights.waiters(&key);
        let progress = Progress::default();
        let cancel = CancellationToken::new();
        let dependents = watch::Sender::new(BTreeSet::from([key.clone()]));
        let task = Task {
            key: key.clone(),
            work,
            reason,
            // The update joins the trace of its first caller.
            cause: waiters.first().map_or_else(Span::none, |waiter| waiter.cause.clone()),
            progress: progress.clone(),
            cancel: cancel.clone(),
            not_held: NotHeld::default(),
            needs_copy: Arc::default(),
            enclosing: Enclosing::new(key.clone(), &parts.lookup, &parts.updater, dependents.subscribe()),
        };
        let running = Running {
            progress: progress.clone(),
            seen: 0,
            cancel,
            slot: Slot::Held,
            pinned: false,
            lacks_space: false,
            dependents,
            needs_copy: task.needs_copy.clone(),
        };
        for waiter in waiters.iter() {
            running.add_waiter(waiter, &parts.context.name);
        }
        parts.routing.running_updates.begin(&key, progress, parts.context.uptime(), self.spawn(task));
        self.running.insert(key, running);
    }

    fn spawn(&self, job: Task) -> AbortOnDropHandle<()> {
        let parts = self.parts.clone();
        let updater = self.myself.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let span = trace::span!(parent: &job.cause, "update", key = %job.key, reason = ?job.reason);
            let run = AssertUnwindSafe(job::run(&parts, &job).instrument(span)).catch_unwind();
            let announce = async {
                let _ = job.progress.readable().wait_for(|is_readable| *is_readable).await;
                let _ = updater.send_message(Message::Readable(job.key.clone()));
                pending().await
            };
            let ended = tokio::select! {
                biased;
                // At shutdown, jobs are cancelled in start order, before the actors stop.
                () = parts.context.stop.cancelled() => return,
                ended = run => ended,
                never = announce => never,
            };
            let outcome = ended.unwrap_or_else(|_| Outcome::Failed(UpdateError::Failed("the update panicked".into())));
            let Task { key, work, reason, .. } = job;
            let _ = updater.send_message(Message::Finished { key, work, reason, outcome });
        }))
    }

    /// Notifies the waiters that can read from a running update. Its size is usually known by now.
    pub(super) fn readable(&mut self, key: &Key) {
        self.lanes.sized(self.parts.context.uptime(), key, self.running.get(key).map_or(0, Running::bytes));
        for waiter in self.flights.waiters(key).iter() {
            waiter.interest.notify_readable(&self.parts.context.name);
        }
    }

    /// Returns how long the updates that keep the queued `key` waiting have been idle.
    pub(super) fn idle_ahead(&self, key: &Key) -> Option<Duration> {
        self.flights.waiting(key)?;
        let origin = self.parts.context.provider.as_ref()?.origin_of(key);
        self.lanes.idle_time(self.parts.context.uptime(), &Some(origin))
    }

    /// Frees the slot of a job that waits for another key.
    pub(super) fn lend(&mut self, key: &Key) {
        let Some(job) = self.running.get_mut(key) else { return };
        job.slot = match job.slot {
            Slot::Preempted => return,
            Slot::Lent(waits) => Slot::Lent(waits + 1),
            _ => Slot::Lent(1),
        };
        self.lanes.leave(self.parts.context.uptime(), key);
        self.release(key);
    }

    /// Ends such a wait. After the last one, `resume` is kept until the job has a slot again.
    pub(super) fn reclaim(&mut self, key: &Key, resume: oneshot::Sender<()>) {
        let Some(job) = self.running.get_mut(key) else { return };
        job.slot = match job.slot {
            Slot::Lent(1) => Slot::Reclaimed { _resume: resume },
            Slot::Lent(waits) => Slot::Lent(waits - 1),
            _ => return,
        };
        self.enqueue(key);
    }

    /// Records how the origin treated a job that has ended. Returns where to queue it if it should run again.
    pub(super) fn retry_position(
        &mut self,
        key: &Key,
        work: &Work,
        job: &Running,
        outcome: &Outcome,
    ) -> Option<Requeue> {
        let signal = match outcome {
            Outcome::Cancelled => return matches!(job.slot, Slot::Preempted).then_some(Requeue::Last),
            _ if !work.may_ask_origin() => return None,
            Outcome::Held(Some(_)) | Outcome::Failed(UpdateError::NotFound) => Signal::Responded,
            Outcome::Failed(UpdateError::Unavailable(_) | UpdateError::Later { .. }) if job.bytes() == 0 => {
                Signal::Refused
            }
            _ => return None,
        };
        let is_overload = self.lanes.of(key).record(self.parts.context.uptime(), key, signal);
        // An origin that names a time must not be asked earlier.
        let is_deferred = matches!(outcome, Outcome::Failed(UpdateError::Later { after, .. }) if !after.is_zero());
        let may_retry = is_overload && !is_deferred && self.flights.may_retry(key);
        may_retry.then_some(Requeue::InPlace)
    }

    /// Cancels stalled jobs without waiters, and preempts stalled jobs that block other origins.
    pub(super) fn check_stalls(&mut self) {
        let now = self.parts.context.uptime();
        for (key, running) in &mut self.running {
            let mark = running.progress.mark();
            if std::mem::replace(&mut running.seen, mark) != mark {
                self.lanes.of(key).moved(now, key);
            }
            self.lanes.sized(now, key, running.bytes());
        }
        for (key, runs) in self.flights.abandoned(|waiter| !waiter.reply.is_closed()) {
            if !runs {
                debug!(%key, "dropping a queued fetch that no request waits for");
                self.flights.finish_flight(&key);
                self.parts.routing.origins.limits().leave(&key);
                self.lanes.leave(now, &key);
            } else if self.lanes.of(&key).stalled_for(now, &key) >= self.stall_timeout(&key)
                || self.running.get(&key).is_some_and(|job| matches!(job.slot, Slot::Displaced))
            {
                self.cancel(&key, Slot::Held);
            }
        }
        if !self.running.values().any(|job| matches!(job.slot, Slot::Preempted)) {
            for key in self.lanes.to_preempt(now).iter() {
                self.preempt(key);
            }
        }
        let awaited = self.flights.awaited(|waiter| waiter.interest.demand.consumer != Consumer::Background);
        self.lanes.note_waits(now, awaited);
        self.dispatch();
    }

    /// Returns how long a fetch without waiters may stall. After a failover, its claim holds up the node that took over.
    fn stall_timeout(&self, key: &Key) -> Duration {
        let usual = self.parts.context.config.fetch_stall_timeout;
        if self.parts.routing.origins.is_cut_off(key) { usual.min(2 * STALL_CHECK_INTERVAL) } else { usual }
    }

    fn preempt(&mut self, key: &Key) {
        let displaced = self.running.values().filter(|job| matches!(job.slot, Slot::Displaced)).count();
        match self.running.get_mut(key).filter(|job| job.progress.is_silent()) {
            None => self.cancel(key, Slot::Preempted),
            Some(job) if displaced < self.parts.context.config.updaters => {
                job.slot = Slot::Displaced;
                self.lanes.of(key).put_back(key, Requeue::InPlace);
            }
            Some(_) => {}
        }
    }

    fn cancel(&mut self, key: &Key, slot: Slot) {
        let Some(running) = self.running.get_mut(key).filter(|running| !running.cancel.is_cancelled()) else { return };
        info!(%key, preempted = matches!(slot, Slot::Preempted), "cancelling a stalled update");
        running.slot = slot;
        running.cancel.cancel();
    }
}
