//! Wraps the application's actor to record its progress, its failure and what it waits for.

use std::{
    pin::{Pin, pin},
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll},
};

use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::watch;
use tracing::{Instrument, Span};

use super::{
    actor::KeyActor,
    payload::{Payload, PendingReply},
};
use crate::{
    app::common::{deadlock::Task, isolated, meter::Activity},
    provider::BoxError,
    runtime::Shared,
};

pub(super) struct Observed<A> {
    pub(super) recorder: Recorder,
    pub(super) actor: A,
}

/// The part of [`Observed`] that does not depend on the actor's type.
pub(crate) struct Recorder {
    pub(super) ending: Arc<Mutex<Ending>>,
    pub(super) task: Arc<Task>,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) shared: Arc<Shared>,
    pub(super) activity: Arc<Activity>,
    /// Names the actor in its log lines.
    pub(super) span: Span,
}

#[derive(Default)]
pub(super) struct Progress {
    /// The messages whose handlers have started and finished, including those that the actor sent itself.
    pub(super) started: u64,
    pub(super) finished: u64,
    /// Whether a request was delivered since a handler last started.
    pub(super) is_pending: bool,
    /// The span of that request.
    pub(super) request_span: Option<Span>,
    pub(super) is_closed: bool,
    pub(super) has_ended: bool,
    pub(super) failure: Option<String>,
}

impl Progress {
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }
}

/// Keeps messages from an actor that has handed over its state.
pub(super) struct Ending {
    /// The reply to `hand_over`, while that is awaited.
    pub(super) state: Option<Box<dyn PendingReply>>,
    pub(super) is_over: bool,
    pub(super) dropped: u64,
}

impl Ending {
    pub(super) fn poll_state(&mut self, cx: &mut Context<'_>) -> Poll<Option<Payload>> {
        let Some(receiver) = &mut self.state else { return Poll::Ready(None) };
        let state = std::task::ready!(receiver.poll_reply(cx));
        self.state = None;
        self.is_over = true;
        Poll::Ready(state)
    }

    /// Returns whether the next message may be handled, and otherwise counts it.
    fn admit(&mut self) -> bool {
        self.is_over |= self.state.as_ref().is_some_and(|state| state.has_arrived());
        self.dropped += u64::from(self.is_over);
        !self.is_over
    }
}

pub(super) fn lock(ending: &Mutex<Ending>) -> MutexGuard<'_, Ending> {
    ending.lock().expect("no panic under this lock")
}

impl Recorder {
    async fn run(
        &self,
        work: Pin<&mut (dyn Future<Output = Result<(), BoxError>> + Send + '_)>,
    ) -> Result<(), BoxError> {
        self.run_in(Span::none(), work).await
    }

    /// Like [`Recorder::run`], as a part of the trace of a request.
    async fn run_in(
        &self,
        request: Span,
        work: Pin<&mut (dyn Future<Output = Result<(), BoxError>> + Send + '_)>,
    ) -> Result<(), BoxError> {
        let _busy = self.activity.begin_handler(self.shared.context.uptime());
        let work = self.task.run(isolated(work)).instrument(request).instrument(self.span.clone());
        let Err(failure) = work.await else { return Ok(()) };
        self.progress.send_modify(|progress| {
            progress.close();
            progress.failure = Some(failure.clone());
        });
        Err(failure.into())
    }

    /// Records the start of a handler. Returns the span of its request, or `None` if its message must be dropped.
    fn begin_message(&self) -> Option<Span> {
        if !lock(&self.ending).admit() {
            return None;
        }
        let mut request = None;
        self.progress.send_modify(|progress| {
            progress.is_pending = false;
            progress.started += 1;
            request = progress.request_span.take();
        });
        Some(request.unwrap_or_else(Span::none))
    }

    fn finish_message(&self) {
        self.progress.send_modify(|progress| progress.finished += 1);
    }

    fn close(&self) {
        self.progress.send_modify(Progress::close);
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.progress.send_modify(|progress| {
            progress.close();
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
        let mut state = None;
        let start = async {
            state = Some(self.actor.pre_start(me, arguments).await?);
            Ok(())
        };
        self.recorder.run(pin!(start)).await?;
        Ok(state)
    }

    async fn post_start(&self, me: ActorRef<A::Msg>, state: &mut Self::State) -> Result<(), ActorProcessingErr> {
        self.recorder.run(pin!(self.actor.post_start(me, state.as_mut().expect(HAS_STATE)))).await
    }

    async fn handle(&self, me: ActorRef<A::Msg>, message: A::Msg, state: &mut Self::State) -> Result<(), BoxError> {
        let Some(request) = self.recorder.begin_message() else { return Ok(()) };
        self.recorder.run_in(request, pin!(self.actor.handle(me, message, state.as_mut().expect(HAS_STATE)))).await?;
        self.recorder.finish_message();
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        me: ActorRef<A::Msg>,
        event: SupervisionEvent,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        self.recorder.run(pin!(self.actor.handle_supervisor_evt(me, event, state.as_mut().expect(HAS_STATE)))).await
    }

    async fn post_stop(&self, me: ActorRef<A::Msg>, state: &mut Self::State) -> Result<(), ActorProcessingErr> {
        self.recorder.close();
        let mut state = state.take().expect(HAS_STATE);
        self.recorder.run(pin!(self.actor.post_stop(me, &mut state))).await
    }
}
