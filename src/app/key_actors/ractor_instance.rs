//! An instance of a [`KeyActor`](super::KeyActor).
//!
//! Requests enter ractor's unbounded mailbox one at a time, and the others wait in [ours](super::mailbox). So a move or a failure
//! affects only the request in progress, and a request whose caller has given up is never processed.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use ractor::{ActorCell, SpawnErr, message::SerializedMessage};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use tracing::Span;

use super::{
    actor::Activation,
    behavior::RactorActors,
    intake::Answer,
    mailbox::Shift,
    observed::{Ending, Progress, Recorder, lock},
    payload::{Payload, PendingReply},
    protocol::Protocol,
    queued_call::{Calls, QueuedCall, now},
    stop::Stop,
};
use crate::{
    app::common::{Home, deadlock::Task, meter::Activity, spans},
    provider::BoxError,
    runtime::Shared,
};

/// How long a stopping instance with deferred replies must handle no message to count as drained.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct RactorInstance {
    actor: ActorCell,
    actors: Arc<dyn RactorActors>,
    /// Completes when the actor has stopped.
    ended: futures::future::Shared<BoxFuture<'static, ()>>,
    is_repeatable: bool,
    progress: watch::Sender<Progress>,
    ending: Arc<Mutex<Ending>>,
    /// Each request in progress holds a clone.
    calls: Arc<Calls>,
}

/// A request that is in ractor's mailbox, or has left it.
struct Delivery {
    reply: Box<dyn PendingReply>,
    actors: Arc<dyn RactorActors>,
    is_repeatable: bool,
    progress: watch::Receiver<Progress>,
    started_before: u64,
    calls: Arc<Calls>,
}

impl RactorInstance {
    pub(super) async fn start(
        home: &Home,
        protocol: &Protocol,
        actors: Arc<dyn RactorActors>,
        activation: Activation<Payload>,
        calls: Calls,
        activity: Arc<Activity>,
    ) -> Result<Arc<Self>, BoxError> {
        let progress = watch::Sender::default();
        let task = Task::new(&home.shared, &home.waits, protocol.task_id(&activation.key));
        let ending = Arc::new(Mutex::new(Ending { state: None, is_over: false, dropped: 0 }));
        let span = spans::actor(&Span::none(), protocol.name(), &activation.key);
        let shared = home.shared.clone();
        let recorder = Recorder { ending: ending.clone(), task, progress: progress.clone(), shared, activity, span };
        let (actor, ended) = match actors.spawn(recorder, activation, home.supervisor.clone()).await {
            Err(SpawnErr::StartupFailed(error)) => return Err(error),
            spawned => spawned?,
        };
        let ended = ended.map(drop).boxed().shared();
        let is_repeatable = protocol.is_repeatable();
        Ok(Arc::new(Self { actor, actors, ended, is_repeatable, progress, ending, calls: Arc::new(calls) }))
    }

    /// Delivers calls until the mailbox is empty or closed, or the actor ends.
    pub(super) async fn work(self: Arc<Self>, shared: Arc<Shared>, shift: Shift) {
        let mut progress = self.progress.subscribe();
        loop {
            // It does not wait for an empty mailbox: an actor that keeps sending itself messages would starve its callers.
            let running = progress.borrow().started;
            let is_free = progress.wait_for(|progress| progress.finished >= running || progress.is_closed);
            if !is_free.await.is_ok_and(|progress| !progress.is_closed) {
                return;
            }
            // The next call is chosen only now, so that its caller still waits.
            let Some(call) = self.calls.pop(now(), &shift) else { return };
            self.handle(&shared, *call).await;
            if !self.calls.continues(now(), &shift) {
                return;
            }
        }
    }

    /// Delivers a call, and waits for its handler. A reply that takes longer gets a task of its own.
    async fn handle(&self, shared: &Shared, call: QueuedCall) {
        let QueuedCall { request, answer, span, .. } = call;
        let Some(delivery) = self.deliver(request, span) else { return self.turn_away(answer) };
        answer.dequeue();
        let notice = answer.downgrade();
        let mut handled = pin!(delivery.handled());
        let mut answered = Box::pin(delivery.answer(answer));
        let has_returned = tokio::select! {
            biased;
            () = &mut answered => {
                handled.await;
                return;
            }
            has_returned = &mut handled => has_returned,
        };
        if has_returned {
            notice.defer();
        }
        shared.context.spawn(answered);
    }

    /// Sends `request`, whose handler runs in `span`. Returns `None` if the instance has stopped.
    fn deliver(&self, request: Payload, span: Span) -> Option<Delivery> {
        let (message, reply) = self.actors.message(request);
        let mut started_before = None;
        // Send under the lock, so that no request can follow the handoff message.
        self.progress.send_modify(|progress| {
            if !progress.is_closed && self.actors.send(&self.actor, message) {
                progress.is_pending = true;
                progress.request_span = Some(span);
                started_before = Some(progress.started);
            }
        });
        Some(Delivery {
            started_before: started_before?,
            reply,
            actors: self.actors.clone(),
            is_repeatable: self.is_repeatable,
            progress: self.progress.subscribe(),
            calls: self.calls.clone(),
        })
    }

    /// Answers a call that the actor will not get. If it never handled a message, a retry would only repeat its failure.
    pub(super) fn turn_away(&self, answer: Answer) {
        match self.failure().filter(|_| self.progress.borrow().started == 0) {
            Some(error) => answer.fail(&format!("the actor did not start: {error}")),
            None => answer.redirect(),
        }
    }

    pub(super) async fn ended(&self) {
        self.ended.clone().await;
    }

    /// Lets the actor handle its own messages for a part of `limit`, puts its state into `memory` if that is needed, and stops it.
    pub(super) async fn stop(&self, stop: Stop, limit: Duration, memory: &mut Option<Payload>) {
        self.progress.send_modify(Progress::close);
        if stop == Stop::Ended {
            return;
        }
        if stop != Stop::Probe {
            self.come_to_rest(limit / 6).await;
        }
        if stop.takes_state() {
            *memory = self.state().await;
        }
        self.drop_messages().await;
        self.actor.stop(None);
        self.ended().await;
    }

    pub(super) async fn kill(&self) {
        self.actor.kill();
        self.ended().await;
    }

    /// Asks a closed instance for its state. Returns `None` if it has none to hand over, or does not reply.
    async fn state(&self) -> Option<Payload> {
        let (message, state) = self.actors.hand_over()?;
        lock(&self.ending).state = Some(state);
        if !self.actors.send(&self.actor, message) {
            return None;
        }
        poll_fn(|cx| lock(&self.ending).poll_state(cx)).await
    }

    /// Drains a closed instance: waits until it has handled its mailbox, and then for up to `limit` until it has handled the messages that
    /// it sends itself. Replies that it has deferred are not awaited.
    async fn come_to_rest(&self, limit: Duration) {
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
    async fn drop_messages(&self) {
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

    /// Returns the error or panic that ended the actor.
    pub(super) fn failure(&self) -> Option<String> {
        self.progress.borrow().failure.clone()
    }

    pub(super) fn has_requests(&self) -> bool {
        Arc::strong_count(&self.calls) > 1
    }
}

impl Drop for RactorInstance {
    fn drop(&mut self) {
        self.actor.kill();
    }
}

impl Delivery {
    /// Completes with true when the request's handler has returned, or with false if the instance is closed first.
    fn handled(&self) -> impl Future<Output = bool> + use<> {
        let mut progress = self.progress.clone();
        let before = self.started_before;
        let has_returned = move |progress: &Progress| progress.finished > before && !progress.is_pending;
        async move {
            let ended = progress.wait_for(|progress| has_returned(progress) || progress.is_closed).await;
            ended.is_ok_and(|progress| has_returned(&progress))
        }
    }

    /// Passes the reply on. If the caller leaves first, the actor's reply port closes.
    async fn answer(mut self, answer: Answer) {
        let reply = tokio::select! {
            biased;
            reply = poll_fn(|cx| self.reply.poll_reply(cx)) => reply,
            () = answer.until_left() => return,
        };
        if let Some(reply) = reply {
            return answer.reply(self.actors.encode_reply(reply), None);
        }
        match self.why_unanswered().await {
            Some(error) => answer.fail(&error),
            None => answer.redirect(),
        }
    }

    /// Returns why the reply port was dropped, or `None` if the call can be sent again.
    async fn why_unanswered(&mut self) -> Option<String> {
        let ended = "the actor ended before it replied";
        // A failing handler drops the reply port before it returns its error.
        let started = self.progress.borrow().started;
        let settled = self.progress.wait_for(|progress| progress.finished >= started || progress.has_ended);
        let Ok(progress) = settled.await else { return Some(ended.to_owned()) };
        let is_unseen = started == self.started_before;
        match &progress.failure {
            Some(failure) if !is_unseen || started == 0 => Some(format!("{ended}: {failure}")),
            _ if is_unseen || (progress.is_closed && self.is_repeatable) => None,
            _ if progress.is_closed => Some(ended.to_owned()),
            _ => Some("the actor's handler ended without a reply".to_owned()),
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.calls.note_use(now());
    }
}
