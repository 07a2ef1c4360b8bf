//! Carries out the [rounds](crate::core::services::commits) of one instance, and releases their replies.
//!
//! It runs beside the actor, because a later handler may wait for an earlier reply. It never repeats a write.

use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::BoxFuture;
use ractor::RpcReplyPort;
use serde::{Deserialize, Serialize};
use tokio_util::task::TaskTracker;

use super::{
    definition::DurableError,
    store::{SaveError, StateId, Store, Stored},
};
use crate::{
    app::services::isolated,
    client::Client,
    core::services::commits::{Admitted, Change, Commits, Epoch, Round},
    provider::BoxError,
};

/// What the caller's node gets.
#[derive(Serialize, Deserialize)]
pub(crate) struct Response<R> {
    pub(super) result: Result<R, DurableError>,
    /// Whether the call has only read a state that has turned out to be outdated.
    pub(super) should_repeat: bool,
}

/// A call that has been handled.
pub(super) struct Call {
    /// Sends the handler's result, or the failure that replaces it.
    respond: Box<dyn FnOnce(Result<(), CommitFailure>) + Send>,
    effect: Effect,
}

struct CommitFailure {
    error: DurableError,
    should_repeat: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// It has changed no state here, but may have called other actors.
    Elsewhere,
    Change,
}

pub(super) struct Saver {
    pub(super) client: Client,
    pub(super) id: StateId,
    store: Arc<dyn Store>,
    commits: Mutex<Commits<Call>>,
    rounds: TaskTracker,
}

impl Saver {
    pub(super) fn new(client: Client, store: Arc<dyn Store>, id: StateId) -> Self {
        Self { client, id, store, commits: Mutex::new(Commits::new()), rounds: TaskTracker::new() }
    }

    pub(super) fn load(&self) -> BoxFuture<'_, Result<Stored, String>> {
        Box::pin(self.limited(self.store.load(&self.id)))
    }

    /// Replies to `call` after a round that starts from now on.
    pub(super) fn submit(self: &Arc<Self>, epoch: Epoch, call: Call, change: Option<Change>) {
        let admitted = self.commits().handled(epoch, call, change);
        match admitted {
            Admitted::Start(round) => {
                self.client.shared().context.spawn(self.rounds.track_future(self.clone().run(round)))
            }
            Admitted::Queued => {}
            Admitted::Outdated(call) => call.abandon(),
        }
    }

    /// Waits until all calls have their replies.
    pub(super) async fn finish(&self) {
        self.rounds.close();
        self.rounds.wait().await;
    }

    pub(super) fn commits(&self) -> MutexGuard<'_, Commits<Call>> {
        self.commits.lock().expect("no panic under this lock")
    }

    async fn run(self: Arc<Self>, first: Round<Call>) {
        let mut next = Some(first);
        while let Some(Round { expected, change, calls }) = next.take() {
            match self.commit(expected, change).await {
                Ok(version) => {
                    next = self.commits().succeeded(version);
                    calls.into_iter().for_each(Call::reply);
                }
                Err(error) => {
                    tracing::warn!(actor = self.id.actor, id = self.id.id, %error, "a durable actor has to load its state again");
                    let later = self.commits().failed();
                    later.into_iter().for_each(Call::abandon);
                    for call in calls {
                        call.fail(&error);
                    }
                }
            }
        }
    }

    async fn commit(&self, expected: u64, change: Option<Change>) -> Result<u64, SaveError> {
        let write = match change {
            Some(Change::Save(record)) => self.store.save(&self.id, expected, record),
            Some(Change::Delete) => self.store.delete(&self.id, expected),
            None => return self.confirm(expected).await,
        };
        self.limited(async { Ok(write.await) }).await.map_err(|reason| SaveError::Unknown(reason.into()))?
    }

    async fn confirm(&self, expected: u64) -> Result<u64, SaveError> {
        match self.limited(self.store.version(&self.id)).await {
            Ok(version) if version == expected => Ok(version),
            Ok(_) => Err(SaveError::Conflict),
            Err(reason) => Err(SaveError::NotApplied(reason.into())),
        }
    }

    /// A call may need a load, the rest of a round, and its own round.
    async fn limited<T>(&self, operation: impl Future<Output = Result<T, BoxError>>) -> Result<T, String> {
        let limit = self.client.shared().context.config.request_patience / 4;
        tokio::time::timeout(limit, isolated(operation)).await.map_err(|_| format!("timed out after {limit:?}"))?
    }
}

impl Call {
    pub(super) fn new<R: Send + 'static>(
        port: RpcReplyPort<Response<R>>,
        result: Result<R, DurableError>,
        effect: Effect,
    ) -> Self {
        let respond = move |committed| {
            let response = match committed {
                Ok(()) => Response { result, should_repeat: false },
                Err(CommitFailure { error, should_repeat }) => Response { result: Err(error), should_repeat },
            };
            let _ = port.send(response);
        };
        Self { respond: Box::new(respond), effect }
    }

    pub(super) fn reply(self) {
        (self.respond)(Ok(()));
    }

    /// Fails a call of a failed round.
    fn fail(self, cause: &SaveError) {
        let error = match cause {
            SaveError::Unknown(_) if self.effect == Effect::Change => DurableError::Unknown(cause.to_string()),
            _ => DurableError::NotApplied(cause.to_string()),
        };
        let should_repeat = matches!(cause, SaveError::Conflict) && self.effect == Effect::None;
        (self.respond)(Err(CommitFailure { error, should_repeat }));
    }

    /// Fails a call that has built on a failed round.
    fn abandon(self) {
        let error = DurableError::NotApplied("the store has not confirmed the state that it built on".to_owned());
        (self.respond)(Err(CommitFailure { error, should_repeat: self.effect == Effect::None }));
    }
}
