//! Routes requests to the actor of a key.

use std::{marker::PhantomData, time::Duration};

use tokio::time::Instant;

use super::{
    KeyActor,
    orders::{Order, Outcome, host_of},
};
use crate::{
    client::{Client, MessageError, text_of},
    key::Key,
    route_error::{Attempt, RouteError, retry_after},
};

/// Delay before locating the instance again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A handle to the actor of a key, which need not be running. Cheap to clone.
pub struct KeyActorHandle<A> {
    client: Client,
    key: Key,
    actor: PhantomData<fn() -> A>,
}

impl Client {
    /// Returns a handle to the actor of type `A` for `key`.
    #[must_use]
    pub fn actor<A: KeyActor>(&self, key: &Key) -> KeyActorHandle<A> {
        KeyActorHandle { client: self.clone(), key: key.clone(), actor: PhantomData }
    }
}

impl<A: KeyActor> KeyActorHandle<A> {
    /// Sends `request` and waits for the reply, starting the actor if necessary.
    ///
    /// If the actor is moving, waits up to the [request timeout](crate::config::NodeConfig::request_patience). A
    /// request that may have been delivered is retried only if it is [repeatable](KeyActor::REPEATABLE).
    ///
    /// The actor may still process the request after the future is dropped.
    ///
    /// # Errors
    /// See [`MessageError`]. [`MessageError::Handler`]: the actor did not start, or ended before it replied.
    pub async fn ask(&self, request: A::Request) -> Result<A::Reply, MessageError> {
        let text = text_of(&Order::<A>::Ask(request))?;
        let deadline = Instant::now() + self.client.shared().context.config.request_patience;
        let mut attempts: Vec<Attempt> = Vec::new();
        loop {
            if let Some(node) = host_of(&self.client.view(), &self.key) {
                match self.client.call_at::<Order<A>>(&node, &self.key, text.clone()).await {
                    Ok(Ok(Outcome::Reply(reply))) => return Ok(reply),
                    // The nodes briefly disagree about the host.
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => return Err(error),
                    Err(undelivered) => {
                        let may_retry = A::REPEATABLE || !undelivered.may_have_acted;
                        attempts.retain(|attempt| attempt.node != node);
                        attempts.push(Attempt::new(node, undelivered.error));
                        if !may_retry {
                            return Err(failed(&self.key, attempts));
                        }
                    }
                }
            }
            if Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(failed(&self.key, attempts));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the actor's key.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }
}

fn failed(key: &Key, attempts: Vec<Attempt>) -> MessageError {
    RouteError::Failed { key: key.clone(), retry_after: retry_after(&attempts), attempts }.into()
}

impl<A> Clone for KeyActorHandle<A> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), key: self.key.clone(), actor: PhantomData }
    }
}

impl<A> std::fmt::Debug for KeyActorHandle<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyActorHandle").field("key", &self.key).finish_non_exhaustive()
    }
}
