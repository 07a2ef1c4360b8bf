//! Answers a client of Git LFS that asks where its objects are: at the node that it asks.
//!
//! A link is only given for an object that the origin has, so that git-lfs can tell its user which ones are
//! missing. The node remembers those, because they stay. If the origin does not answer, nodes may have the
//! objects all the same, so the client gets all links.

use std::{collections::BTreeMap, time::Duration};

use http::{Request, Response, StatusCode};
use tokio::time::timeout;

use super::{
    known::remember,
    messages::{self, Missing},
    pointer::Pointer,
};
use crate::{
    key::Key,
    provider::{Body, ServeError, UpdateError},
    providers::git::setup::Git,
    util::body::buffer_prefix,
};

/// Longest question: a thousand objects take half of it.
const QUESTION_BYTES_MAX: usize = 256 << 10;
/// How long the client waits for the origin. git-lfs waits for 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Git {
    /// Answers a batch request for objects of `repository`.
    ///
    /// # Errors
    /// The request breaks off.
    pub(in crate::providers::git) async fn answer_batch(
        &self,
        repository: &Key,
        request: Request<Body>,
    ) -> Result<Response<Body>, ServeError> {
        let (head, body) = request.into_parts();
        let start = buffer_prefix(body, QUESTION_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
        let Ok(bytes) = start.into_bytes() else {
            return Ok(messages::refusal(StatusCode::PAYLOAD_TOO_LARGE, "ask for fewer objects at a time"));
        };
        let Some(base) = messages::base(&head) else {
            return Ok(messages::refusal(StatusCode::BAD_REQUEST, "the request does not name a host"));
        };
        let objects = match messages::read_question(&bytes) {
            Ok(objects) => objects,
            Err((status, reason)) => return Ok(messages::refusal(status, &reason)),
        };
        let asked = timeout(TIMEOUT, self.missing(repository, &objects)).await;
        let missing = match asked.unwrap_or_else(|_| Err(UpdateError::Unavailable("it takes too long".to_owned()))) {
            Ok(missing) => missing,
            Err(UpdateError::NotFound) => all(&objects, 404, "the origin has no Git LFS server for this repository"),
            Err(UpdateError::Forbidden(reason)) => all(&objects, 403, &reason),
            Err(error) => {
                tracing::debug!(key = %repository, %error, "the origin does not say which objects it has");
                BTreeMap::new()
            }
        };
        Ok(messages::answer(&base, objects, &missing))
    }

    /// Those of `objects` that the origin does not have.
    async fn missing(&self, repository: &Key, objects: &[Pointer]) -> Result<BTreeMap<Pointer, Missing>, UpdateError> {
        let known = self.lfs_known.of(repository);
        let mut known = known.lock().await;
        let unknown: Vec<Pointer> = objects.iter().filter(|object| !known.contains(object)).cloned().collect();
        if unknown.is_empty() {
            return Ok(BTreeMap::new());
        }
        let places = self.lfs_server(repository).await?.find(&unknown).await?;
        let (there, missing): (Vec<_>, Vec<_>) = unknown.into_iter().zip(places).partition(|(_, place)| place.is_ok());
        remember(&mut known, there.into_iter().map(|(object, _)| object));
        Ok(missing.into_iter().filter_map(|(object, place)| Some((object, place.err()?))).collect())
    }
}

fn all(objects: &[Pointer], code: u16, message: &str) -> BTreeMap<Pointer, Missing> {
    objects.iter().map(|object| (object.clone(), Missing { code, message: message.to_owned() })).collect()
}
