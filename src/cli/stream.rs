//! A reader for server-sent events.

use std::time::Duration;

use futures::{
    StreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use reqwest::Response;
use sse_stream::{Sse, SseByteStream};

/// Nodes send keep-alive comments more often than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// One event.
pub(super) struct Message {
    pub(super) id: Option<String>,
    pub(super) data: String,
}

/// Returns the events of a response, until it ends, fails or falls silent.
pub(super) fn messages(response: Response) -> BoxStream<'static, Message> {
    let chunks = stream::unfold(response, |mut response| async {
        let chunk = tokio::time::timeout(IDLE_TIMEOUT, response.chunk()).await.ok()?.transpose()?;
        Some((chunk, response))
    });
    let message =
        |event: Result<Sse, _>| event.ok().and_then(|event| Some(Message { id: event.id, data: event.data? }));
    SseByteStream::new(chunks).filter_map(move |event| ready(message(event))).boxed()
}
