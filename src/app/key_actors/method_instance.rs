//! An instance of a type that is written as methods. It is only its state, and has a task while its mailbox has calls.

use std::sync::{Arc, OnceLock};

use tokio::sync::{Mutex, Notify};
use tracing::Instrument;

use super::{
    actor::Activation,
    behavior::Methods,
    context::ActorContext,
    host::Host,
    instance::{Calls, QueuedCall, Stop, now},
    mailbox::Shift,
    payload::Payload,
};
use crate::app::common::{deadlock::Task, isolated, meter::Activity, spans};

pub(super) struct MethodInstance {
    methods: &'static Methods,
    /// `None` once it has ended. A worker holds the lock while a handler runs.
    state: Mutex<Option<Payload>>,
    context: ActorContext,
    calls: Calls,
    activity: Arc<Activity>,
    task: Arc<Task>,
    killed: Notify,
    failure: OnceLock<Box<str>>,
}

impl MethodInstance {
    /// Creates the state, which may panic.
    pub(super) fn start(
        host: &Host,
        methods: &'static Methods,
        activation: Activation<Payload>,
        calls: Calls,
        activity: Arc<Activity>,
    ) -> Arc<Self> {
        let context = activation.context();
        let task = Task::new(&host.home.shared, &host.home.waits, host.protocol.task_id(&activation.key));
        let state = Mutex::new(Some((methods.unpack)(activation.memory)));
        Arc::new(Self {
            methods,
            state,
            context,
            calls,
            activity,
            task,
            killed: Notify::new(),
            failure: OnceLock::new(),
        })
    }

    /// Handles calls until the mailbox is empty or closed.
    pub(super) async fn work(self: Arc<Self>, host: Arc<Host>, shift: Shift) {
        loop {
            // The lock comes first, so that `stop` cannot take the state from a call that has left the mailbox.
            let mut state = self.state.lock().await;
            let Some(call) = self.calls.pop(now(), &shift) else { return };
            self.handle(&host, &mut state, call).await;
            drop(state);
            if !self.calls.continues(now(), &shift) {
                return;
            }
            // A handler may never wait, and the reply has to leave.
            tokio::task::yield_now().await;
        }
    }

    async fn handle(&self, host: &Arc<Host>, state: &mut Option<Payload>, call: QueuedCall) {
        let QueuedCall { request, answer, span, .. } = call;
        let key = &self.context.key;
        answer.dequeue();
        let busy = self.activity.begin_handler(host.home.shared.context.uptime());
        let value = state.as_mut().expect("the mailbox is closed before the state is taken");
        let handler = isolated(async { Ok((self.methods.handle)(value, request, &self.context).await) });
        let handler =
            self.task.run(handler).instrument(spans::actor(&span, host.protocol.name(), key)).instrument(span);
        let handled = tokio::select! {
            biased;
            handled = handler => Some(handled),
            () = self.killed.notified() => None,
        };
        drop(busy);
        match handled {
            Some(Ok(reply)) => answer.reply(reply.line, reply.error.as_deref()),
            Some(Err(failure)) => {
                self.calls.close();
                let failure = self.failure.get_or_init(|| failure.into());
                answer.fail(&format!("the actor ended before it replied: {failure}"));
                host.wake(key);
            }
            None if host.protocol.is_repeatable() => answer.redirect(),
            None => answer.fail("the actor ended before it replied"),
        }
    }

    /// Waits for the running handler, and returns what a successor gets.
    pub(super) async fn stop(&self, stop: Stop) -> Option<Payload> {
        let state = self.state.lock().await.take()?;
        let is_needed = matches!(stop, Stop::Move | Stop::Probe) && self.failure.get().is_none();
        // The application's destructor may panic.
        isolated(async { Ok(is_needed.then(|| (self.methods.pack)(state)).flatten()) }).await.ok()?
    }

    pub(super) async fn kill(&self) {
        self.killed.notify_one();
        self.stop(Stop::Ended).await;
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.failure.get().map(ToString::to_string)
    }
}
