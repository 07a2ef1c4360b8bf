//! Responds to the batch requests of clients, and requests download links from the origin in the same batches.
//!
//! ```text
//!   node that fetches an object  -- which batch was it in? -->  holders of the repository
//!                                -- that whole batch ------->  origin
//! ```
//!
//! So a client's batch costs the origin one request for each node that takes part. Nodes share the list of objects and not the
//! links, because a link may contain the node's credentials or be bound to its address.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use http::{Request, Response, StatusCode};
use tokio::time::{Instant, timeout};

use super::{
    batch_cache::{Batch, BatchCache},
    messages::{self, Download, ObjectError},
    origin::Server,
    pointer::{OBJECTS, Pointer},
};
use crate::{
    key::{Key, NodeName},
    provider::{Body, Offline, ServeError, UpdateContext, UpdateError, empty, full},
    providers::git::{origin::client::OriginClient, path::node_url},
    util::{body::buffer_prefix, single_flight::SingleFlight},
};

/// The size limit of a batch request. A thousand objects take half of it.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// How long a client's batch request waits for the origin. git-lfs gives up after 30 seconds.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a fetch waits to learn its batch before it requests a single link.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

type Links = Arc<BTreeMap<Pointer, Result<Download, ObjectError>>>;

/// The batch API of one node.
pub(in crate::providers::git) struct Batches {
    origin: Arc<OriginClient>,
    cache: Mutex<BatchCache>,
    requests: SingleFlight<(Key, Batch), Result<Links, UpdateError>>,
}

impl Batches {
    pub(super) fn new(origin: Arc<OriginClient>) -> Self {
        Self { origin, cache: Mutex::default(), requests: SingleFlight::default() }
    }

    /// Responds to a client's batch request with links to the entry node.
    ///
    /// # Errors
    /// The request body is interrupted.
    pub(in crate::providers::git) async fn respond(
        &self,
        repository: &Key,
        request: Request<Body>,
    ) -> Result<Response<Body>, ServeError> {
        let (head, body) = request.into_parts();
        let body = buffer_prefix(body, REQUEST_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
        let Ok(bytes) = body.into_bytes() else {
            return Ok(messages::refusal(
                StatusCode::PAYLOAD_TOO_LARGE,
                "the batch is too large: lower lfs.transfer.batchSize",
            ));
        };
        let Some(node) = node_url(&head) else {
            return Ok(messages::refusal(StatusCode::BAD_REQUEST, "the request has no Host header"));
        };
        let objects = match messages::parse_request(&bytes) {
            Ok(objects) => objects,
            Err((status, reason)) => return Ok(messages::refusal(status, &reason)),
        };
        let mut sorted = objects.clone();
        sorted.sort();
        self.cache().insert_batch(repository, &sorted, Instant::now());
        let missing = match head.extensions.get() {
            Some(Offline) => BTreeMap::new(),
            None => timeout(ORIGIN_TIMEOUT, self.missing(repository, &sorted)).await.unwrap_or_default(),
        };
        Ok(messages::response(&format!("{node}{}", head.uri.path().trim_end_matches("batch")), objects, &missing))
    }

    /// Sends a client's batch to the origin, and keeps the links.
    ///
    /// # Errors
    /// The origin has no such repository, or does not respond.
    pub(in crate::providers::git) async fn confirm(&self, repository: &Key, sent: &[u8]) -> Result<(), UpdateError> {
        let mut objects = messages::parse_request(sent).unwrap_or_default();
        objects.sort();
        let unconfirmed = self.cache().unconfirmed(repository, &objects, Instant::now());
        if !unconfirmed.is_empty() {
            self.request(repository, unconfirmed).await?;
        }
        Ok(())
    }

    /// Returns the objects that the origin reports as missing, so that git-lfs can name them. After any other error the client
    /// gets a link, because the cluster may hold the object.
    async fn missing(&self, repository: &Key, objects: &[Pointer]) -> BTreeMap<Pointer, ObjectError> {
        let unconfirmed = self.cache().unconfirmed(repository, objects, Instant::now());
        if unconfirmed.is_empty() {
            return BTreeMap::new();
        }
        let links = self.request(repository, unconfirmed).await.unwrap_or_else(|error| {
            tracing::debug!(key = %repository, %error, "LFS batch request to the origin failed");
            Links::default()
        });
        let errors = links.iter().filter_map(|(object, link)| Some((object.clone(), link.as_ref().err()?.clone())));
        errors.filter(|(_, error)| error.is_missing()).collect()
    }

    /// Tells a peer the batch of the object at `path`.
    pub(in crate::providers::git) fn export(&self, repository: &Key, path: &str) -> Response<Body> {
        let object = path.strip_prefix(OBJECTS).and_then(Pointer::parse);
        match object.and_then(|object| self.cache().batch_of(repository, &object, Instant::now())) {
            Some(batch) => Response::new(full(messages::request(&batch))),
            None => messages::refusal(StatusCode::NOT_FOUND, "the object is in no recent batch"),
        }
    }

    /// Takes a link that an earlier batch returned. It may have expired.
    pub(super) fn cached_link(&self, repository: &Key, object: &Pointer) -> Option<Download> {
        self.cache().take_link(repository, object, Instant::now())
    }

    /// Requests a link for `object`, and caches links for the rest of its batch.
    ///
    /// # Errors
    /// The batch request fails. The inner error concerns only this object.
    pub(super) async fn new_link(
        &self,
        repository: &Key,
        object: &Pointer,
        context: &UpdateContext,
    ) -> Result<Result<Download, ObjectError>, UpdateError> {
        let mut batch = self.cache().batch_of(repository, object, Instant::now());
        if batch.is_none() {
            batch = timeout(PEER_TIMEOUT, batch_from_peers(repository, object, context)).await.ok().flatten();
        }
        // Another fetch may have requested the batch in the meantime.
        if let Some(link) = self.cached_link(repository, object) {
            return Ok(Ok(link));
        }
        let links = self.request(repository, batch.unwrap_or_else(|| Arc::from([object.clone()]))).await?;
        self.cache().take_link(repository, object, Instant::now());
        Ok(links[object].clone())
    }

    async fn request(&self, repository: &Key, batch: Batch) -> Result<Links, UpdateError> {
        let request = async {
            let links = Server::new(&self.origin, repository).await?.batch(&batch).await?;
            let mut cache = self.cache();
            let now = Instant::now();
            for (object, link) in batch.iter().zip(&links) {
                if let Ok(link) = link {
                    cache.insert_link(repository, object, link, now);
                }
            }
            Ok(Arc::new(batch.iter().cloned().zip(links).collect()))
        };
        self.requests.join_running(&(repository.clone(), batch.clone()), Box::pin(request)).await
    }

    fn cache(&self) -> MutexGuard<'_, BatchCache> {
        self.cache.lock().expect("no panic under this lock")
    }
}

/// Asks all holders of the repository for a batch that contains `object`, and returns the first.
async fn batch_from_peers(repository: &Key, object: &Pointer, context: &UpdateContext) -> Option<Batch> {
    let mut replies: FuturesUnordered<_> =
        context.parent_holders().iter().map(|peer| batch_from(peer, repository, object, context)).collect();
    loop {
        if let Some(batch) = replies.next().await? {
            return Some(batch);
        }
    }
}

async fn batch_from(peer: &NodeName, repository: &Key, object: &Pointer, context: &UpdateContext) -> Option<Batch> {
    let request = Request::get(format!("{OBJECTS}{object}")).body(empty()).ok()?;
    let response =
        context.fetch(peer, repository, request).await.ok().filter(|response| response.status() == StatusCode::OK)?;
    let bytes = buffer_prefix(response.into_body(), REQUEST_BYTES_MAX).await.ok()?.into_bytes().ok()?;
    context.expect_bytes(bytes.len() as u64);
    messages::parse_request(&bytes).ok().filter(|batch| batch.contains(object)).map(Batch::from)
}
