//! What the hosts of both kinds of actors do with a call: limit their number and size, count it, and answer it exactly once.

use std::{
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::messages::{Outcome, TOO_MANY_CALLS, Terms};
use crate::{
    app::common::meter::{Activity, Meter, MeteredCall},
    key::Key,
    provider::{Responder, failure_line, reply_line},
    runtime::{Shared, context::CallPermit},
    world::Step,
};

/// A reply that follows its handler within this time needs no [`Outcome::Deferred`].
const QUICK_REPLY: Duration = Duration::from_millis(5);

/// Admits the calls to one actor type on one node.
pub(crate) struct Intake {
    pub(crate) shared: Arc<Shared>,
    pub(crate) actor: &'static str,
    pub(crate) meter: Arc<Meter>,
}

/// A call from its arrival until its reply. Once its caller has left, it holds nothing, and all its methods do nothing.
pub(crate) struct Answer(Arc<Mutex<Option<OpenCall>>>);

/// Reaches a call without keeping it open.
pub(crate) struct WeakAnswer(Weak<Mutex<Option<OpenCall>>>);

struct OpenCall {
    responder: Responder,
    metered: MeteredCall,
    actor: &'static str,
    /// Whether the caller is an actor or a loader, whose wait may be part of a cycle.
    is_watched: bool,
    /// Dropping it ends [`Answer::until_left`].
    presence: Option<oneshot::Sender<()>>,
    _permit: CallPermit,
}

impl Intake {
    /// Takes a call, or answers that too many wait.
    pub(crate) fn admit(&self, key: &Key, terms: Terms, request_bytes: usize, responder: Responder) -> Option<Answer> {
        let metered = self.meter.begin_call(key.clone());
        match self.shared.context.services.hosted_calls.admit(self.actor, key, request_bytes) {
            Ok(permit) => {
                let actor = self.actor;
                let call =
                    OpenCall { responder, metered, actor, is_watched: terms.confirms, presence: None, _permit: permit };
                Some(Answer(Arc::new(Mutex::new(Some(call)))))
            }
            Err(limit) => {
                responder.reply(failure_line(&format!("{TOO_MANY_CALLS}; the limit is {limit}")));
                None
            }
        }
    }
}

/// Encodes an outcome that has no reply.
pub(crate) fn notice(outcome: Outcome<()>) -> Bytes {
    reply_line(Ok(outcome), None)
}

impl Answer {
    pub(crate) fn downgrade(&self) -> WeakAnswer {
        WeakAnswer(Arc::downgrade(&self.0))
    }

    pub(crate) fn has_caller(&self) -> bool {
        lock(&self.0).is_some()
    }

    /// Completes when the caller has left. Only one task may wait for that.
    pub(crate) async fn until_left(&self) {
        let (presence, left) = oneshot::channel();
        match &mut *lock(&self.0) {
            Some(call) => call.presence = Some(presence),
            None => return,
        }
        let _ = left.await;
    }

    /// Counts the call in the queue of `activity`, until it is [dequeued](Self::dequeue) or ends.
    pub(crate) fn enqueue(&self, activity: &Arc<Activity>) {
        if let Some(call) = &mut *lock(&self.0) {
            call.metered.enqueue(activity);
        }
    }

    pub(crate) fn dequeue(&self) {
        if let Some(call) = &mut *lock(&self.0) {
            call.metered.dequeue();
        }
    }

    /// Sends an encoded [`Outcome::Reply`], and counts the call with the `error` that it carries.
    pub(crate) fn reply(self, line: Bytes, error: Option<&str>) {
        let Some(OpenCall { responder, metered, actor, .. }) = self.take() else { return };
        let context = &metered.shared().context;
        match context.world.before(Step::Reply(actor)) {
            Some(delay) => {
                context.spawn(async move {
                    delay.await;
                    responder.reply(line);
                });
                metered.end(error);
            }
            None => {
                metered.end(error);
                responder.reply(line);
            }
        }
    }

    pub(crate) fn fail(self, error: &str) {
        let Some(OpenCall { responder, metered, .. }) = self.take() else { return };
        metered.end(Some(error));
        responder.reply(failure_line(error));
    }

    /// Sends an encoded outcome, `line`, that makes the caller retry. This attempt is left out of the statistics.
    pub(crate) fn repeat(self, line: Bytes) {
        let Some(OpenCall { responder, metered, .. }) = self.take() else { return };
        metered.skip();
        responder.reply(line);
    }

    /// Has the caller look for the actor's host again.
    pub(crate) fn redirect(self) {
        self.repeat(notice(Outcome::Elsewhere));
    }

    /// Confirms that the actor will never get the request.
    pub(crate) fn withdraw(self) {
        let Some(OpenCall { responder, metered, .. }) = self.take() else { return };
        drop(metered);
        responder.reply(notice(Outcome::Withdrawn));
    }

    fn take(&self) -> Option<OpenCall> {
        lock(&self.0).take()
    }
}

impl WeakAnswer {
    /// Records that the caller has left.
    pub(crate) fn abandon(&self) {
        if let Some(call) = self.0.upgrade() {
            drop(Answer(call).take());
        }
    }

    /// Records that the handler has returned. If the reply takes longer, its caller learns that it no longer waits for the actor.
    pub(crate) fn defer(self) {
        if !self.0.upgrade().is_some_and(|call| lock(&call).as_ref().is_some_and(|call| call.is_watched)) {
            return;
        }
        tokio::spawn(async move {
            tokio::time::sleep(QUICK_REPLY).await;
            if let Some(call) = self.0.upgrade()
                && let Some(call) = &*lock(&call)
            {
                call.responder.send_interim(notice(Outcome::Deferred));
            }
        });
    }
}

fn lock(call: &Mutex<Option<OpenCall>>) -> MutexGuard<'_, Option<OpenCall>> {
    call.lock().expect("no panic under this lock")
}
