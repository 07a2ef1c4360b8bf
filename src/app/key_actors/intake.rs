//! What the hosts of both kinds of actors do with a call: limit their number and size, let it be withdrawn while it waits, and report its progress.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::sync::oneshot;

use super::messages::{CallId, Outcome, TOO_MANY_CALLS, Terms};
use crate::{key::Key, provider::BoxError, runtime::Shared, world::Step};

/// A reply that takes longer is preceded by [`Outcome::Delivered`].
const QUICK_REPLY: Duration = Duration::from_millis(5);

pub(crate) type Outcomes = BoxStream<'static, Result<Outcome, BoxError>>;

/// The calls to one actor type on one node.
pub(crate) struct Intake {
    shared: Arc<Shared>,
    actor: &'static str,
    /// Dropping a sender withdraws its call.
    waiting: Mutex<BTreeMap<(Key, CallId), oneshot::Sender<()>>>,
}

/// The end of a call's wait for its actor.
pub(crate) enum Admission {
    /// The actor has got the request. `handled` completes when its handler has returned.
    Taken {
        handled: BoxFuture<'static, ()>,
        outcome: BoxFuture<'static, Result<Outcome, BoxError>>,
    },
    Refused(Result<Outcome, BoxError>),
}

/// Ends the time in which a call can be withdrawn.
struct Waiting<'a>(&'a Intake, (Key, CallId));

impl Intake {
    pub(crate) fn new(shared: Arc<Shared>, actor: &'static str) -> Arc<Self> {
        Arc::new(Self { shared, actor, waiting: Mutex::default() })
    }

    /// Answers a call. `admission` must hand the request to the actor in its last step, so that dropping it withdraws the call.
    pub(crate) fn answer(
        self: Arc<Self>,
        key: Key,
        terms: Terms,
        request_bytes: usize,
        admission: BoxFuture<'static, Admission>,
    ) -> Outcomes {
        let outcomes = async move {
            let permit = match self.shared.context.services.hosted_calls.admit(self.actor, &key, request_bytes) {
                Ok(permit) => permit,
                Err(limit) => return only(Err(format!("{TOO_MANY_CALLS}; the limit is {limit}").into())),
            };
            let admission = tokio::select! {
                biased;
                admission = admission => admission,
                () = self.withdrawn(key, terms.id) => return only(Ok(Outcome::Withdrawn)),
            };
            let (handled, outcome) = match admission {
                Admission::Taken { handled, outcome } => (handled, outcome),
                Admission::Refused(outcome) => return only(outcome),
            };
            let outcome = async move {
                let _permit = permit;
                self.before_reply(outcome.await).await
            };
            if terms.confirms { with_progress(handled, outcome.boxed()).await } else { only(outcome.await) }
        };
        outcomes.flatten_stream().boxed()
    }

    /// Ends a call that still waits. It has no effect on one that has started, or has not arrived yet.
    pub(crate) fn withdraw(&self, key: Key, id: CallId) {
        self.waiting().remove(&(key, id));
    }

    async fn withdrawn(&self, key: Key, id: CallId) {
        let (sender, withdrawn) = oneshot::channel();
        let waiting = Waiting(self, (key, id));
        self.waiting().insert(waiting.1.clone(), sender);
        let _ = withdrawn.await;
    }

    async fn before_reply(&self, outcome: Result<Outcome, BoxError>) -> Result<Outcome, BoxError> {
        if matches!(outcome, Ok(Outcome::Reply(_)))
            && let Some(delay) = self.shared.context.world.before(Step::Reply(self.actor))
        {
            delay.await;
        }
        outcome
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<(Key, CallId), oneshot::Sender<()>>> {
        self.waiting.lock().expect("no panic under this lock")
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting().remove(&self.1);
    }
}

pub(crate) fn only(outcome: Result<Outcome, BoxError>) -> Outcomes {
    stream::iter([outcome]).boxed()
}

async fn with_progress(
    handled: BoxFuture<'static, ()>,
    mut outcome: BoxFuture<'static, Result<Outcome, BoxError>>,
) -> Outcomes {
    if let Ok(outcome) = tokio::time::timeout(QUICK_REPLY, &mut outcome).await {
        return only(outcome);
    }
    let rest = async move {
        tokio::select! {
            biased;
            outcome = &mut outcome => only(outcome),
            () = handled => only(Ok(Outcome::Deferred)).chain(outcome.into_stream()).boxed(),
        }
    };
    only(Ok(Outcome::Delivered)).chain(rest.flatten_stream()).boxed()
}
