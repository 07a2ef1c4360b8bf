//! One running instance of a key actor.
//!
//! Requests enter ractor's unbounded mailbox one at a time, and the others wait outside it. So a move or a failure
//! affects only the request in progress, and a request whose caller has given up is never processed.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex},
    time::Duration,
};

use ractor::{ActorCell, SpawnErr, message::SerializedMessage};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::Instant,
};
use tracing::Span;

use super::{
    actor::Activation,
    behavior::Behavior,
    messages::Outcome,
    observed::{Ending, Progress, Recorder, lock},
    payload::{Payload, PendingReply},
};
use crate::{
    app::common::{Home, deadlock::Task, meter::Activity, spans, turns::Turns},
    core::app::turns::Waiter,
    provider::BoxError,
};

/// How long a stopping instance with deferred replies must be at rest.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);
/// The shortest pause between two checks for idleness.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// A running instance.
pub(super) struct Instance {
    actor: ActorCell,
    behavior: Arc<dyn Behavior>,
    progress: watch::Sender<Progress>,
    ending: Arc<Mutex<Ending>>,
    /// The queue of callers.
    turns: Arc<Turns<()>>,
    /// When the last request ended. Each request in progress holds a clone.
    used: Arc<Mutex<Instant>>,
}

/// A request that is in the actor's mailbox.
pub(super) struct Delivery {
    reply: Box<dyn PendingReply>,
    is_repeatable: bool,
    progress: watch::Receiver<Progress>,
    started_before: u64,
    used: Arc<Mutex<Instant>>,
}

impl Instance {
    /// Starts the actor. The handle completes when it has stopped.
    pub(super) async fn start(
        home: &Home,
        behavior: Arc<dyn Behavior>,
        activation: Activation<Payload>,
        activity: Arc<Activity>,
    ) -> Result<(Arc<Self>, JoinHandle<()>), BoxError> {
        let progress = watch::Sender::default();
        let task = Task::new(&home.shared, &home.waits, behavior.protocol().task_id(&activation.key));
        let ending = Arc::new(Mutex::new(Ending { state: None, is_over: false, dropped: 0 }));
        let span = spans::actor(&Span::none(), behavior.protocol().name(), &activation.key);
        let shared = home.shared.clone();
        let recorder = Recorder { ending: ending.clone(), task, progress: progress.clone(), shared, activity, span };
        let (actor, ended) = match behavior.spawn(recorder, activation, home.supervisor.clone()).await {
            Err(SpawnErr::StartupFailed(error)) => return Err(error),
            spawned => spawned?,
        };
        let used = Arc::new(Mutex::new(Instant::now()));
        Ok((Arc::new(Self { actor, behavior, progress, ending, turns: Turns::new(()), used }), ended))
    }

    /// Waits until the actor is free, and delivers `request`, whose handler runs in `span`. Returns `None` if the instance stops first.
    pub(super) async fn deliver(&self, request: Payload, span: Span) -> Option<Delivery> {
        let mut turn = self.turns.take(Waiter::Call).await;
        let mut progress = self.progress.subscribe();
        // It does not wait for an empty mailbox: an actor that keeps sending itself messages would starve its callers.
        let running = progress.borrow().started;
        progress.wait_for(|progress| progress.finished >= running || progress.is_closed).await.ok()?;
        turn.begin();
        let (message, reply) = self.behavior.message(request);
        let mut started_before = None;
        // Send under the lock, so that no request can follow the handoff message.
        self.progress.send_modify(|progress| {
            if !progress.is_closed && self.behavior.send(&self.actor, message) {
                progress.is_pending = true;
                progress.request_span = Some(span);
                progress.turn = Some(turn);
                started_before = Some(progress.started);
            }
        });
        let is_repeatable = self.behavior.protocol().is_repeatable();
        Some(Delivery { reply, is_repeatable, progress, started_before: started_before?, used: self.used.clone() })
    }

    /// Completes when the instance has had no request for its idle timeout.
    pub(super) async fn idle(&self) {
        let timeout = self.behavior.idle_timeout();
        let mut remaining = timeout;
        loop {
            tokio::time::sleep(remaining.max(IDLE_INTERVAL)).await;
            let is_used = self.turns.try_take().is_none() || self.has_requests();
            remaining = timeout.saturating_sub(self.used.lock().expect("no panic under this lock").elapsed());
            if remaining.is_zero() && !is_used {
                return;
            }
        }
    }

    /// Turns the waiting callers away.
    pub(super) fn close(&self) {
        self.progress.send_modify(Progress::close);
    }

    /// Asks a closed instance for its state. Returns `None` if it has none to hand over, or does not reply.
    pub(super) async fn state(&self) -> Option<Payload> {
        let (message, state) = self.behavior.hand_over()?;
        lock(&self.ending).state = Some(state);
        if !self.behavior.send(&self.actor, message) {
            return None;
        }
        poll_fn(|cx| lock(&self.ending).poll_state(cx)).await
    }

    /// Waits until a closed instance has handled its mailbox, and for up to `limit` what it sends itself in doing so. Replies that it
    /// has deferred are not awaited.
    pub(super) async fn come_to_rest(&self, limit: Duration) {
        let mut first_pass = None;
        loop {
            let finished = self.progress.borrow().finished;
            if self.has_requests() {
                tokio::time::sleep(DRAIN_INTERVAL).await;
            }
            self.flush().await;
            let progress = self.progress.borrow();
            if progress.started == finished
                || progress.has_ended
                || progress.failure.is_some()
                || first_pass.get_or_insert_with(Instant::now).elapsed() >= limit
            {
                return;
            }
        }
    }

    /// Drops and counts the remaining messages, which ractor's stop signal would overtake.
    pub(super) async fn drop_messages(&self) {
        lock(&self.ending).is_over = true;
        // The second pass finds what a handler that was still running has sent.
        self.flush().await;
        self.flush().await;
    }

    pub(super) fn dropped(&self) -> u64 {
        lock(&self.ending).dropped
    }

    /// Waits until the messages that are in the mailbox now have been handled. ractor does not tell a mailbox's length, but it drops a
    /// serialized call that the actor cannot decode when its turn comes, and that closes the call's reply port.
    async fn flush(&self) {
        let (port, closed) = oneshot::channel::<Vec<u8>>();
        let marker = SerializedMessage::Call {
            variant: "datad-gossip/flush".to_owned(),
            args: Vec::new(),
            reply: port.into(),
            metadata: None,
        };
        drop(self.actor.send_serialized(marker));
        let _ = closed.await;
    }

    pub(super) fn actor(&self) -> &ActorCell {
        &self.actor
    }

    /// Returns the error or panic that ended the actor.
    pub(super) fn failure(&self) -> Option<String> {
        self.progress.borrow().failure.clone()
    }

    /// Returns the failure of an actor that never handled a message, which a retry would only repeat.
    pub(super) fn start_failure(&self) -> Option<String> {
        self.failure().filter(|_| self.progress.borrow().started == 0)
    }

    fn has_requests(&self) -> bool {
        Arc::strong_count(&self.used) > 1
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.actor.kill();
    }
}

impl Delivery {
    /// Completes when the request's handler has returned.
    pub(super) fn handled(&self) -> impl Future<Output = ()> + use<> {
        let mut progress = self.progress.clone();
        let before = self.started_before;
        async move {
            let _ = progress.wait_for(|progress| progress.finished > before).await;
        }
    }

    /// Waits for the reply, or finds out why there is none.
    pub(super) async fn outcome(mut self) -> Result<Outcome, BoxError> {
        if let Some(reply) = poll_fn(|cx| self.reply.poll_reply(cx)).await {
            return Ok(Outcome::Reply(reply));
        }
        // A failing handler drops the reply port before it returns its error.
        let started = self.progress.borrow().started;
        let progress = self.progress.wait_for(|progress| progress.finished >= started || progress.has_ended).await?;
        let is_unseen = started == self.started_before;
        match &progress.failure {
            Some(failure) if !is_unseen || started == 0 => {
                Err(format!("the actor ended before it replied: {failure}").into())
            }
            _ if is_unseen || (progress.is_closed && self.is_repeatable) => Ok(Outcome::Elsewhere),
            _ if progress.is_closed => Err("the actor ended before it replied".into()),
            _ => Err("the actor's handler ended without a reply".into()),
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        *self.used.lock().expect("no panic under this lock") = Instant::now();
    }
}
