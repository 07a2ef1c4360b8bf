//! Messages to keys: typed calls that the application handles on a node that holds the data.
//!
//! ```text
//!   POST /NAME/VERSION  {"word":"x"}  ->  a line for each reply: {"Ok":7}, or {"Err":"the reason"} at the end
//! ```
//!
//! They are routed like data requests, with a marker that HTTP clients cannot set. They are encoded as JSON, so that
//! adding a field with a default is compatible.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio_util::io::StreamReader;

use super::{
    body::{Body, BoxError, body, full},
    header_names::SECOND_OPINION,
};
use crate::key::Key;

/// Longest reply, in bytes: callers keep each in memory.
const REPLY_BYTES_MAX: u64 = 4 << 20;

const PANICKED: &str = "the handler panicked";

/// A call to application code that runs on a holder of a key; see [`Handlers`].
pub trait Message: Serialize + DeserializeOwned + Send + 'static {
    /// The handler's reply, at most 4 MiB as JSON. Stream larger results as several replies or as an HTTP response.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The name, the same at all nodes: letters, digits, `.`, `-` and `_`.
    const NAME: &'static str;
    /// The message's version. Increase it for incompatible changes; new fields with `#[serde(default)]` are compatible.
    const VERSION: u16 = 1;
    /// Whether the message is idempotent. If so, it is retried or hedged when a holder fails or is slow.
    const REPEATABLE: bool = false;
}

/// The path that stands for a type of messages.
pub(crate) fn path_of<M: Message>() -> String {
    const { assert!(is_name(M::NAME.as_bytes()), "names of messages are letters, digits, `.`, `-` and `_`") };
    format!("/{}/{}", M::NAME, M::VERSION)
}

pub(crate) const fn is_name(name: &[u8]) -> bool {
    let mut place = 0;
    while place < name.len() {
        if !matches!(name[place], b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'-' | b'_') {
            return false;
        }
        place += 1;
    }
    !name.is_empty()
}

/// The request extension that marks a message at the sending node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ToHandler {
    pub(crate) may_repeat: bool,
}

/// Maps an encoded message to its encoded replies, one per line.
type Answer = dyn Fn(Key, &[u8]) -> serde_json::Result<BoxStream<'static, Bytes>> + Send + Sync;

/// The handler of one message type.
#[derive(Clone)]
struct Handler {
    answer: Arc<Answer>,
    /// Whether it runs only on holders of the key.
    needs_data: bool,
}

/// The application's handlers for [messages](Message). They run on the holders of a key.
///
/// ```
/// use datad_gossip::provider::{Handlers, Message};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct Add { a: u32, b: u32 }
///
/// impl Message for Add {
///     type Reply = u32;
///     const NAME: &'static str = "add";
///     const REPEATABLE: bool = true;
/// }
///
/// let handlers = Handlers::new()
///     .on(|_key, Add { a, b }| async move { a.checked_add(b).ok_or_else(|| "too large".into()) });
/// ```
///
/// Register them with [`NodeBuilder::handlers`](crate::NodeBuilder::handlers), and call them with
/// [`Client::call`](crate::Client::call). To read the data, a handler captures an `Arc` of the provider. Its future is
/// dropped when the caller disconnects.
#[derive(Clone, Default)]
pub struct Handlers(BTreeMap<String, Handler>);

impl Handlers {
    /// Creates an empty set of handlers.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a handler that returns one reply. The caller receives an error as text.
    ///
    /// # Panics
    /// There is a handler for the type already.
    #[must_use]
    pub fn on<M, A>(self, handle: impl Fn(Key, M) -> A + Send + Sync + 'static) -> Self
    where
        M: Message,
        A: Future<Output = Result<M::Reply, BoxError>> + Send + 'static,
    {
        self.on_stream(move |key, message| stream::once(handle(key, message)))
    }

    /// Registers a handler that streams any number of replies. An error ends the stream.
    ///
    /// # Panics
    /// There is a handler for the type already.
    #[must_use]
    pub fn on_stream<M, S>(mut self, handle: impl Fn(Key, M) -> S + Send + Sync + 'static) -> Self
    where
        M: Message,
        S: Stream<Item = Result<M::Reply, BoxError>> + Send + 'static,
    {
        let handle = Arc::new(handle);
        let handler = move |key, text: &[u8]| {
            let handle = handle.clone();
            let message = serde_json::from_slice::<M>(text)?;
            let replies = stream::once(async move { handle(key, message) }).flatten();
            let lines = AssertUnwindSafe(replies.map(line)).catch_unwind();
            Ok(lines.map(|line| line.unwrap_or_else(|_| failure(PANICKED)).into()).boxed())
        };
        let before = self.0.insert(path_of::<M>(), Handler { answer: Arc::new(handler), needs_data: true });
        assert!(before.is_none(), "two handlers for version {} of {}", M::VERSION, M::NAME);
        self
    }

    /// Registers a handler for an internal call with its own encoding. It needs no data of the key.
    pub(crate) fn on_bytes<A>(mut self, path: String, handle: impl Fn(Key, &[u8]) -> A + Send + Sync + 'static) -> Self
    where
        A: Future<Output = Bytes> + Send + 'static,
    {
        let answer = move |key, bytes: &[u8]| Ok(stream::once(handle(key, bytes)).boxed());
        self.0.insert(path, Handler { answer: Arc::new(answer), needs_data: false });
        self
    }

    /// Returns whether this path leads to an actor or a cache.
    pub(crate) fn is_service(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|handler| !handler.needs_data)
    }

    /// As [`Handlers::on_stream`], also at nodes without data of the key.
    pub(crate) fn on_any_key<M, S>(self, handle: impl Fn(Key, M) -> S + Send + Sync + 'static) -> Self
    where
        M: Message,
        S: Stream<Item = Result<M::Reply, BoxError>> + Send + 'static,
    {
        let mut handlers = self.on_stream(handle);
        handlers.0.entry(path_of::<M>()).and_modify(|handler| handler.needs_data = false);
        handlers
    }

    /// Returns whether the handler for this path runs only on holders. Any node can report a missing handler.
    pub(crate) fn needs_data(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|handler| handler.needs_data)
    }

    /// Runs the handler. The response starts with the first reply, so a crash before that is a failed attempt.
    pub(crate) async fn answer(&self, key: &Key, request: Request<Bytes>) -> Response<Body> {
        let Some(handler) = self.0.get(request.uri().path()) else {
            let known: Vec<&str> = self.0.keys().map(String::as_str).filter(|path| !path.starts_with("/-/")).collect();
            let mut response = refusal(StatusCode::NOT_IMPLEMENTED, format!("[{}]", known.join(" ")));
            // Another node may run another version of the program.
            response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
            return response;
        };
        // Deserialization is application code too, and may panic.
        match catch_unwind(AssertUnwindSafe(|| (handler.answer)(key.clone(), request.body()))) {
            Err(_) => refusal(StatusCode::INTERNAL_SERVER_ERROR, PANICKED.to_owned()),
            Ok(Ok(mut replies)) => {
                let first = stream::iter(replies.next().await);
                let frames = first.chain(replies).map(|line| Ok::<_, Infallible>(Frame::data(line)));
                Response::new(body(StreamBody::new(frames)))
            }
            Ok(Err(error)) => refusal(StatusCode::BAD_REQUEST, error.to_string()),
        }
    }
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// The response to a message without a reply.
pub(crate) fn refusal(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(full(text));
    *response.status_mut() = status;
    response
}

/// Encodes a handler's result as one line.
fn line<R: Serialize>(reply: Result<R, BoxError>) -> Vec<u8> {
    match serde_json::to_vec(&reply.map_err(|error| error.to_string())) {
        Ok(line) if line.len() as u64 >= REPLY_BYTES_MAX => {
            failure(&format!("the reply has {} bytes; the limit is {REPLY_BYTES_MAX}", line.len()))
        }
        Ok(mut line) => {
            line.push(b'\n');
            line
        }
        Err(error) => failure(&format!("the reply cannot be written as JSON: {error}")),
    }
}

fn failure(reason: &str) -> Vec<u8> {
    format!("{}\n", serde_json::json!({ "Err": reason })).into()
}

/// Decodes the replies in a response.
///
/// # Errors
/// The response was interrupted or is malformed.
pub(crate) fn replies<R: DeserializeOwned>(body: Body) -> impl Stream<Item = Result<Result<R, String>, BoxError>> {
    let reader = StreamReader::new(body.into_data_stream().map_err(std::io::Error::other));
    stream::try_unfold(reader, |mut reader| async move {
        let mut line = Vec::new();
        (&mut reader).take(REPLY_BYTES_MAX + 1).read_until(b'\n', &mut line).await?;
        match line.pop() {
            None => Ok(None),
            Some(b'\n') => Ok(Some((serde_json::from_slice(&line)?, reader))),
            Some(_) => Err(format!("a reply of {} bytes is truncated", line.len() + 1).into()),
        }
    })
}
