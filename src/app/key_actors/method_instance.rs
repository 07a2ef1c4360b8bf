//! An instance of a type that is written as methods. It is only its state, and has a task while its mailbox has calls.

use std::sync::{Arc, OnceLock};

use tokio::sync::{Mutex, Notify};
use tracing::Instrument;

use super::{
    actor::Activation,
    behavior::Methods,
    context::ActorContext,
    mailbox::Shift,
    payload::Payload,
    protocol::Protocol,
    queued_call::{Calls, QueuedCall, now},
    stop::Stop,
};
use crate::{
    app::common::{Home, deadlock::Task, isolated, meter::Activity, spans},
    key::Key,
    util::yielding::yield_briefly,
};

pub(super) struct MethodInstance {
    protocol: &'static Protocol,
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
        home: &Home,
        protocol: &'static Protocol,
        methods: &'static Methods,
        activation: Activation<Payload>,
        calls: Calls,
        activity: Arc<Activity>,
    ) -> Arc<Self> {
        let context = activation.context();
        let task = Task::new(&home.shared, &home.waits, protocol.task_id(&activation.key));
        let state = Mutex::new(Some((methods.unpack)(activation.memory)));
        Arc::new(Self {
            protocol,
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

    /// Handles calls until the mailbox is empty or closed. Returns its key if it has failed.
    pub(super) async fn work(&self, shift: Shift) -> Option<&Key> {
        loop {
            // The lock comes first, so that `stop` cannot take the state from a call that has left the mailbox.
            let mut state = self.state.lock().await;
            let Some(call) = self.calls.pop(now(), &shift) else { break };
            self.handle(&mut state, *call).await;
            drop(state);
            if !self.calls.continues(now(), &shift) {
                break;
            }
            // A handler may never yield, so the worker does, to let the reply be sent.
            yield_briefly().await;
        }
        self.failure.get().map(|_| &self.context.key)
    }

    async fn handle(&self, state: &mut Option<Payload>, call: QueuedCall) {
        let QueuedCall { request, answer, span, .. } = call;
        let key = &self.context.key;
        answer.dequeue();
        let busy = self.activity.begin_handler(self.context.client.shared().context.uptime());
        let value = state.as_mut().expect("the mailbox is closed before the state is taken");
        let handler = isolated(async { Ok((self.methods.handle)(value, request, &self.context).await) });
        let handler =
            self.task.run(handler).instrument(spans::actor(&span, self.protocol.name(), key)).instrument(span);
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
            }
            None if self.protocol.is_repeatable() => answer.redirect(),
            None => answer.fail("the actor ended before it replied"),
        }
    }

    /// Waits for the running handler, and returns what a successor gets.
    pub(super) async fn stop(&self, stop: Stop) -> Option<Payload> {
        let state = self.state.lock().await.take()?;
        let is_needed = stop.takes_state() && self.failure.get().is_none();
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
