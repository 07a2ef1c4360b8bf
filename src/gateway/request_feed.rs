//! The requests for data that this node answers, for those who record them.

use futures::{Stream, stream::unfold};
use http::{HeaderMap, StatusCode, header};
use tokio::{
    sync::broadcast::{self, error::RecvError},
    time::Instant,
};

use crate::{api::Answered, key::Key};

/// How many answers a listener may be behind before it misses some.
const LAG_MAX: usize = 1024;

/// The answers, as they begin.
#[derive(Debug)]
pub(crate) struct RequestFeed(broadcast::Sender<Answered>);

/// A request whose answer is told to listeners.
pub(crate) struct PendingEntry<'a> {
    request_feed: &'a RequestFeed,
    key: Key,
    began: Instant,
}

impl RequestFeed {
    pub(crate) fn new() -> Self {
        Self(broadcast::channel(LAG_MAX).0)
    }

    /// A request has come. `None` without listeners.
    pub(crate) fn begin(&self, key: &Key) -> Option<PendingEntry<'_>> {
        (self.0.receiver_count() > 0).then(|| PendingEntry {
            request_feed: self,
            key: key.clone(),
            began: Instant::now(),
        })
    }

    /// All answers from now on, with `None` where some are missing because the listener was slow.
    pub(crate) fn subscribe(&self) -> impl Stream<Item = Option<Answered>> + Send + use<> {
        unfold(self.0.subscribe(), async |mut request_feed| match request_feed.recv().await {
            Ok(answered) => Some((Some(answered), request_feed)),
            Err(RecvError::Lagged(_)) => Some((None, request_feed)),
            Err(RecvError::Closed) => None,
        })
    }
}

impl PendingEntry<'_> {
    /// The response begins.
    pub(crate) fn finish(self, status: StatusCode, headers: Option<&HeaderMap>) {
        let bytes = headers.and_then(|headers| headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok());
        let took_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        // The listener may have gone.
        let _ = self.request_feed.0.send(Answered::new(self.key, status.as_u16(), took_ms, bytes));
    }
}
