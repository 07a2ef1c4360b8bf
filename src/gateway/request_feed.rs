//! Broadcasts this node's data requests to the subscribers of `/-/requests`.

use std::sync::Arc;

use futures::{Stream, stream::unfold};
use http::{HeaderMap, StatusCode, header};
use tokio::{
    sync::broadcast::{self, error::RecvError},
    time::Instant,
};

use crate::{api::Answered, key::Key};

/// How far a subscriber may lag before it misses entries.
const LAG_MAX: usize = 1024;

/// The sending side of the feed.
#[derive(Debug)]
pub(crate) struct RequestFeed {
    sender: broadcast::Sender<Answered>,
    /// Each subscriber has a clone. The channel's own count takes a lock.
    subscribers: Arc<()>,
}

/// A request that is waiting for its response.
pub(crate) struct PendingEntry<'a> {
    request_feed: &'a RequestFeed,
    key: Key,
    began: Instant,
}

impl RequestFeed {
    pub(crate) fn new() -> Self {
        Self { sender: broadcast::channel(LAG_MAX).0, subscribers: Arc::default() }
    }

    /// Starts an entry, or returns `None` if there are no subscribers.
    pub(crate) fn begin(&self, key: &Key) -> Option<PendingEntry<'_>> {
        (Arc::strong_count(&self.subscribers) > 1).then(|| PendingEntry {
            request_feed: self,
            key: key.clone(),
            began: Instant::now(),
        })
    }

    /// Streams future entries. `None` marks a gap where the subscriber lagged.
    pub(crate) fn subscribe(&self) -> impl Stream<Item = Option<Answered>> + Send + use<> {
        unfold((self.sender.subscribe(), self.subscribers.clone()), async |mut request_feed| {
            match request_feed.0.recv().await {
                Ok(answered) => Some((Some(answered), request_feed)),
                Err(RecvError::Lagged(_)) => Some((None, request_feed)),
                Err(RecvError::Closed) => None,
            }
        })
    }
}

impl PendingEntry<'_> {
    /// Publishes the entry.
    pub(crate) fn finish(self, status: StatusCode, headers: Option<&HeaderMap>) {
        let bytes = headers.and_then(|headers| headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok());
        let took_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        // The last subscriber may have left.
        let _ = self.request_feed.sender.send(Answered::new(self.key, status.as_u16(), took_ms, bytes));
    }
}
