//! One running instance of a key actor.
//!
//! Requests enter ractor's unbounded mailbox one at a time, and the others wait outside it. So a move or a failure
//! affects only the request in progress, and a request whose caller has given up is never processed.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll},
    time::Duration,
};

use futures::FutureExt;
use ractor::{Actor, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent, message::SerializedMessage};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::Instant,
};

use super::{
    actor::{Activation, KeyActor, task_id},
    messages::Outcome,
};
use crate::{
    provider::BoxError,
    services::{Home, deadlock::Task, isolated},
};

/// How long a stopping instance with deferred replies must be at rest.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);
/// The shortest pause between two checks for idleness.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// A running instance.
pub(super) struct Instance<A: KeyActor> {
    actor: ActorRef<A::Msg>,
    progress: watch::Sender<Progress>,
    ending: Arc<Mutex<Ending<A::Memory>>>,
    /// The queue of callers, first come first served.
    turn: tokio::sync::Mutex<()>,
    /// When the last request ended. Each request in progress holds a clone.
    used: Arc<Mutex<Instant>>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The messages whose handlers have started and finished, including those that the actor sent itself.
    started: u64,
    finished: u64,
    /// Whether a request was delivered since a handler last started.
    is_pending: bool,
    is_closed: bool,
    has_ended: bool,
    failure: Option<String>,
}

/// Keeps messages from an actor that has handed over its state.
struct Ending<M> {
    /// The reply to `hand_over`, while that is awaited.
    state: Option<oneshot::Receiver<M>>,
    is_over: bool,
    dropped: u64,
}

impl<M> Ending<M> {
    fn poll_state(&mut self, cx: &mut Context<'_>) -> Poll<Option<M>> {
        let Some(receiver) = &mut self.state else { return Poll::Ready(None) };
        let state = std::task::ready!(receiver.poll_unpin(cx));
        self.state = None;
        self.is_over = true;
        Poll::Ready(state.ok())
    }

    /// Returns whether the next message may be handled, and otherwise counts it.
    fn admit(&mut self) -> bool {
        self.is_over |= self.state.as_ref().is_some_and(|state| !state.is_empty());
        self.dropped += u64::from(self.is_over);
        !self.is_over
    }
}

fn lock<M>(ending: &Mutex<Ending<M>>) -> MutexGuard<'_, Ending<M>> {
    ending.lock().expect("no panic under this lock")
}

/// A request that is in the actor's mailbox.
pub(super) struct Delivery<A: KeyActor> {
    reply: oneshot::Receiver<A::Reply>,
    progress: watch::Receiver<Progress>,
    started_before: u64,
    used: Arc<Mutex<Instant>>,
}

impl<A: KeyActor> Instance<A> {
    /// Starts the actor. The handle completes when it has stopped.
    pub(super) async fn start(
        home: &Home,
        actor: A,
        activation: Activation<A::Memory>,
    ) -> Result<(Arc<Self>, JoinHandle<()>), BoxError> {
        let progress = watch::Sender::default();
        let task = Task::new(&home.shared, &home.waits, task_id::<A>(&activation.key));
        let ending = Arc::new(Mutex::new(Ending { state: None, is_over: false, dropped: 0 }));
        let observed = Observed { actor, ending: ending.clone(), task, progress: progress.clone() };
        let (actor, ended) = match Actor::spawn_linked(None, observed, activation, home.supervisor.clone()).await {
            Err(SpawnErr::StartupFailed(error)) => return Err(error),
            spawned => spawned?,
        };
        let used = Arc::new(Mutex::new(Instant::now()));
        Ok((Arc::new(Self { actor, progress, ending, turn: tokio::sync::Mutex::default(), used }), ended))
    }

    /// Waits until the actor is free, and delivers `request`. Returns `None` if the instance stops first.
    pub(super) async fn deliver(&self, request: A::Request) -> Option<Delivery<A>> {
        let _turn = self.turn.lock().await;
        let mut progress = self.progress.subscribe();
        progress.wait_for(|progress| !progress.is_pending || progress.is_closed).await.ok()?;
        // It does not wait for an empty mailbox: an actor that keeps sending itself messages would starve its callers.
        let running = progress.borrow().started;
        progress.wait_for(|progress| progress.finished >= running || progress.is_closed).await.ok()?;
        let (port, reply) = oneshot::channel();
        let message = A::message(request, port.into());
        let mut started_before = None;
        // Send under the lock, so that no request can follow the handoff message.
        self.progress.send_modify(|progress| {
            if !progress.is_closed && self.actor.send_message(message).is_ok() {
                progress.is_pending = true;
                started_before = Some(progress.started);
            }
        });
        Some(Delivery { reply, progress, started_before: started_before?, used: self.used.clone() })
    }

    /// Completes when the instance has had no request for [`KeyActor::IDLE`].
    pub(super) async fn idle(&self) {
        let mut remaining = A::IDLE;
        loop {
            tokio::time::sleep(remaining.max(IDLE_INTERVAL)).await;
            let is_used = self.turn.try_lock().is_err() || self.has_requests();
            remaining = A::IDLE.saturating_sub(self.used.lock().expect("no panic under this lock").elapsed());
            if remaining.is_zero() && !is_used {
                return;
            }
        }
    }

    /// Turns the waiting callers away.
    pub(super) fn close(&self) {
        self.progress.send_modify(|progress| progress.is_closed = true);
    }

    /// Asks a closed instance for its state. Returns `None` if it has none to hand over, or does not reply.
    pub(super) async fn state(&self) -> Option<A::Memory> {
        let (port, state) = oneshot::channel();
        let message = A::hand_over(port.into())?;
        lock(&self.ending).state = Some(state);
        self.actor.send_message(message).ok()?;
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

    pub(super) fn actor(&self) -> &ActorRef<A::Msg> {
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

impl<A: KeyActor> Drop for Instance<A> {
    fn drop(&mut self) {
        self.actor.kill();
    }
}

impl<A: KeyActor> Delivery<A> {
    /// Completes when the request's handler has returned.
    pub(super) fn handled(&self) -> impl Future<Output = ()> + use<A> {
        let mut progress = self.progress.clone();
        let before = self.started_before;
        async move {
            let _ = progress.wait_for(|progress| progress.finished > before).await;
        }
    }

    /// Waits for the reply, or finds out why there is none.
    pub(super) async fn outcome(mut self) -> Result<Outcome<A>, BoxError> {
        if let Ok(reply) = (&mut self.reply).await {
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
            _ if is_unseen || (progress.is_closed && A::REPEATABLE) => Ok(Outcome::Elsewhere),
            _ if progress.is_closed => Err("the actor ended before it replied".into()),
            _ => Err("the actor's handler ended without a reply".into()),
        }
    }
}

impl<A: KeyActor> Drop for Delivery<A> {
    fn drop(&mut self) {
        *self.used.lock().expect("no panic under this lock") = Instant::now();
    }
}

/// Wraps the application's actor to record its progress, its failure and what it waits for.
struct Observed<A: KeyActor> {
    ending: Arc<Mutex<Ending<A::Memory>>>,
    actor: A,
    task: Arc<Task>,
    progress: watch::Sender<Progress>,
}

impl<A: KeyActor> Observed<A> {
    async fn run<T>(&self, work: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
        self.task.run(isolated(work)).await.map_err(|failure| {
            self.progress.send_modify(|progress| {
                progress.is_closed = true;
                progress.failure = Some(failure.clone());
            });
            failure.into()
        })
    }
}

impl<A: KeyActor> Drop for Observed<A> {
    fn drop(&mut self) {
        self.progress.send_modify(|progress| {
            progress.is_closed = true;
            progress.has_ended = true;
        });
    }
}

const HAS_STATE: &str = "only post_stop takes the state";

impl<A: KeyActor> Actor for Observed<A> {
    type Msg = A::Msg;
    /// Dropped in `post_stop`. ractor would pass it to the supervisor, where it might outlive the successor's start.
    type State = Option<A::State>;
    type Arguments = A::Arguments;

    async fn pre_start(&self, me: ActorRef<A::Msg>, arguments: A::Arguments) -> Result<Self::State, BoxError> {
        self.run(self.actor.pre_start(me, arguments)).await.map(Some)
    }

    async fn post_start(&self, me: ActorRef<A::Msg>, state: &mut Self::State) -> Result<(), ActorProcessingErr> {
        self.run(self.actor.post_start(me, state.as_mut().expect(HAS_STATE))).await
    }

    async fn handle(&self, me: ActorRef<A::Msg>, message: A::Msg, state: &mut Self::State) -> Result<(), BoxError> {
        if !lock(&self.ending).admit() {
            return Ok(());
        }
        self.progress.send_modify(|progress| {
            progress.is_pending = false;
            progress.started += 1;
        });
        self.run(self.actor.handle(me, message, state.as_mut().expect(HAS_STATE))).await?;
        self.progress.send_modify(|progress| progress.finished += 1);
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        me: ActorRef<A::Msg>,
        event: SupervisionEvent,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        self.run(self.actor.handle_supervisor_evt(me, event, state.as_mut().expect(HAS_STATE))).await
    }

    async fn post_stop(&self, me: ActorRef<A::Msg>, state: &mut Self::State) -> Result<(), ActorProcessingErr> {
        self.progress.send_modify(|progress| progress.is_closed = true);
        self.run(self.actor.post_stop(me, &mut state.take().expect(HAS_STATE))).await
    }
}
