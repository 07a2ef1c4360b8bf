//! Messages to keys: typed calls that the application handles on a node that holds the data.
//!
//! ```text
//!   POST /NAME/VERSION  {"word":"x"}  ->  a line for each reply: {"Ok":7}, or {"Err":"the reason"} at the end
//! ```
//!
//! They are routed like data requests, with a marker that HTTP clients cannot set. They are encoded as JSON, or as CBOR if JSON [cannot
//! represent](crate::encoding::message) the value. A CBOR reply is a zero byte, a big-endian `u32` length and the value.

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
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio_util::io::StreamReader;
use tracing::Instrument;

use super::{
    body::{Body, BoxError, body, full},
    header_names::SECOND_OPINION,
    responder::{Accepted, Replies, ReturnAddress},
};
use crate::{
    encoding::{message, plain::Plain},
    key::Key,
};

/// Longest reply, in bytes: callers keep each in memory.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// The `Accept` header without which release 0.7.0 replies only in JSON.
pub(crate) const CBOR: HeaderValue = HeaderValue::from_static("application/cbor");

const PANICKED: &str = "the handler panicked";

/// A call to application code that runs on a holder of a key; see [`Handlers`].
pub trait Message: Serialize + DeserializeOwned + Send + 'static {
    /// The handler's reply, at most 4 MiB when encoded. Stream larger results as several replies or as an HTTP response.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The name, the same at all nodes: letters, digits, `.`, `-` and `_`.
    const NAME: &'static str;
    /// The message's version. Increase it for incompatible changes. A new `Option` field needs no increase: a holder
    /// that lacks the field refuses only the messages in which it is set.
    const VERSION: u16 = 1;
    /// Whether the message is idempotent. If so, it is retried or hedged when a holder fails or is slow.
    const REPEATABLE: bool = false;
}

/// Decodes a handler's result, without its delimiter.
type DecodeReply<R> = fn(&[u8]) -> Result<Result<R, String>, String>;

/// A type of messages as a value, for code that is compiled once for many of them. `R` is the reply.
pub(crate) struct MessageType<R> {
    pub(crate) name: &'static str,
    pub(crate) version: u16,
    pub(crate) is_repeatable: bool,
    decode_reply: DecodeReply<R>,
}

impl<R> MessageType<R> {
    /// Checks the name. Call it in a `const` block, so that a bad one does not compile.
    pub(crate) const fn new(
        name: &'static str,
        version: u16,
        is_repeatable: bool,
        decode_reply: DecodeReply<R>,
    ) -> Self {
        assert!(is_name(name.as_bytes()), "names of messages are letters, digits, `.`, `-` and `_`");
        Self { name, version, is_repeatable, decode_reply }
    }

    pub(crate) fn path(&self) -> String {
        format!("/{}/{}", self.name, self.version)
    }

    /// Decodes one whole reply, with its delimiter.
    pub(crate) fn reply(&self, line: &[u8]) -> Result<Result<R, String>, String> {
        let start = if message::is_cbor(line) { 1 + size_of::<u32>() } else { 0 };
        (self.decode_reply)(line.get(start..).unwrap_or_default())
    }

    /// Decodes the replies in a response.
    pub(crate) fn replies(&self, body: Body) -> impl Stream<Item = Result<Result<R, String>, BoxError>> + use<R> {
        replies(body, self.decode_reply)
    }
}

pub(crate) fn type_of<M: Message>() -> &'static MessageType<M::Reply> {
    &const { MessageType::new(M::NAME, M::VERSION, M::REPEATABLE, message::decode) }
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

/// Maps an encoded message to its encoded replies.
type Answer = dyn Fn(Key, &[u8]) -> Result<BoxStream<'static, Bytes>, String> + Send + Sync;

/// Accepts an encoded call to an actor or a cache without waiting. It runs in the task of a connection or of the
/// caller, so the only application code that it runs is the decoding of the call.
type Serve = dyn Fn(Key, &[u8], ReturnAddress) -> Result<Accepted, String> + Send + Sync;

/// Why no handler has run.
pub(crate) enum Unhandled {
    Unknown,
    Unreadable(String),
    Panicked,
}

/// The handler of one message type.
#[derive(Clone)]
enum Handler {
    /// It runs only on holders of the key.
    OfHolder(Arc<Answer>),
    Service(Arc<Serve>),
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
    pub fn on_stream<M, S>(self, handle: impl Fn(Key, M) -> S + Send + Sync + 'static) -> Self
    where
        M: Message,
        S: Stream<Item = Result<M::Reply, BoxError>> + Send + 'static,
    {
        let handle = Arc::new(handle);
        let handler = move |key, text: &[u8]| {
            let handle = handle.clone();
            let message = message::decode::<M>(text)?;
            message::require_all_fields::<M>(text, &message, 0)?;
            let replies = stream::once(async move { handle(key, message) }).flatten();
            Ok(catch_panics(replies.map(|reply| reply_line(reply, None))))
        };
        self.with(type_of::<M>(), Handler::OfHolder(Arc::new(handler)))
    }

    fn with<R>(mut self, message: &MessageType<R>, handler: Handler) -> Self {
        let before = self.0.insert(message.path(), handler);
        assert!(before.is_none(), "two handlers for version {} of {}", message.version, message.name);
        self
    }

    /// Registers a handler for an internal call with its own encoding. If the handler cannot finish at once, its future
    /// runs in a task, which is aborted when the caller cancels.
    pub(crate) fn on_bytes<A>(
        mut self,
        path: String,
        handle: impl Fn(Key, &[u8]) -> CallProgress<Bytes, A> + Send + Sync + 'static,
    ) -> Self
    where
        A: Future<Output = Bytes> + Send + 'static,
    {
        let serve = move |key, bytes: &[u8], address: ReturnAddress| match handle(key, bytes) {
            CallProgress::Done(reply) => {
                address.accept().reply(reply);
                Ok(Accepted::default())
            }
            CallProgress::Left(reply) => Ok(reply_from_task(Box::pin(reply), address)),
        };
        self.0.insert(path, Handler::Service(Arc::new(serve)));
        self
    }

    /// Returns whether this path leads to an actor or a cache.
    pub(crate) fn is_service(&self, path: &str) -> bool {
        matches!(self.0.get(path), Some(Handler::Service(_)))
    }

    /// Registers the handler of an actor type, which replies with [lines](reply_line).
    pub(crate) fn on_any_key<R>(
        self,
        message: &MessageType<R>,
        serve: impl Fn(Key, &[u8], ReturnAddress) -> Result<Accepted, String> + Send + Sync + 'static,
    ) -> Self {
        self.with(message, Handler::Service(Arc::new(serve)))
    }

    /// Returns whether the handler for this path runs only on holders. Any node can report a missing handler.
    pub(crate) fn needs_data(&self, path: &str) -> bool {
        matches!(self.0.get(path), Some(Handler::OfHolder(_)))
    }

    /// Runs the handler. The response starts with the first reply, so a crash before that is a failed attempt.
    pub(crate) async fn answer(&self, key: &Key, request: Request<Bytes>) -> Response<Body> {
        match self.start(request.uri().path(), key.clone(), request.body()) {
            Ok(mut replies) => {
                let first = stream::iter(replies.next().await);
                let frames = first.chain(replies).map(|line| Ok::<_, Infallible>(Frame::data(line)));
                Response::new(body(StreamBody::new(frames)))
            }
            Err(Unhandled::Unknown) => {
                let known: Vec<&str> =
                    self.0.keys().map(String::as_str).filter(|path| !path.starts_with("/-/")).collect();
                let mut response = refusal(StatusCode::NOT_IMPLEMENTED, format!("[{}]", known.join(" ")));
                // Another node may run another version of the program.
                response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
                response
            }
            Err(Unhandled::Unreadable(error)) => refusal(StatusCode::BAD_REQUEST, error),
            Err(Unhandled::Panicked) => refusal(StatusCode::INTERNAL_SERVER_ERROR, PANICKED.to_owned()),
        }
    }

    /// Decodes a message, and returns its handler's encoded replies.
    fn start(&self, path: &str, key: Key, message: &[u8]) -> Result<BoxStream<'static, Bytes>, Unhandled> {
        if let Some(Handler::OfHolder(answer)) = self.0.get(path) {
            return decoding(|| answer(key, message));
        }
        let replies = Replies::<Infallible>::of_local(|address| self.start_service(path, key, message, address))?;
        Ok(replies.map(|Ok(reply)| reply).boxed())
    }

    /// Hands a call to an actor or a cache. After an error, nothing is sent to `address`.
    pub(crate) fn start_service(
        &self,
        path: &str,
        key: Key,
        message: &[u8],
        address: ReturnAddress,
    ) -> Result<Accepted, Unhandled> {
        let Some(Handler::Service(serve)) = self.0.get(path) else { return Err(Unhandled::Unknown) };
        decoding(|| serve(key, message, address))
    }
}

/// Runs a function that decodes a message. Deserialization is application code too, and may panic.
fn decoding<T>(start: impl FnOnce() -> Result<T, String>) -> Result<T, Unhandled> {
    catch_unwind(AssertUnwindSafe(start)).map_err(|_| Unhandled::Panicked)?.map_err(Unhandled::Unreadable)
}

/// The result of starting a call: its reply, or the work that remains.
pub(crate) enum CallProgress<Reply, Rest> {
    Done(Reply),
    /// The remaining work, which needs a task.
    Left(Rest),
}

fn reply_from_task(reply: BoxFuture<'static, Bytes>, address: ReturnAddress) -> Accepted {
    let responder = address.accept();
    let task = tokio::spawn(async move { responder.reply(reply.await) }.in_current_span());
    Accepted { cancel: Some(Box::new(move || task.abort())), task: None }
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

/// Ends `lines` with an error if their handler panics.
fn catch_panics(lines: impl Stream<Item = Bytes> + Send + 'static) -> BoxStream<'static, Bytes> {
    let lines = AssertUnwindSafe(lines).catch_unwind();
    lines.map(|line| line.unwrap_or_else(|_| failure_line(PANICKED))).boxed()
}

/// Encodes a handler's result, with its delimiter. See [`message::encode_as`] for `plain`.
pub(crate) fn reply_line<R: Serialize + DeserializeOwned + Send>(
    reply: Result<R, BoxError>,
    plain: Option<Plain>,
) -> Bytes {
    match reply {
        Ok(reply) => success_line(reply, plain).unwrap_or_else(|error| failure_line(&error)),
        Err(error) => failure_line(&error.to_string()),
    }
}

/// Like [`reply_line`], but a reply that cannot be encoded is an error.
pub(crate) fn success_line<R: Serialize + DeserializeOwned + Send>(
    reply: R,
    plain: Option<Plain>,
) -> Result<Bytes, String> {
    delimit(message::encode_as::<Result<R, String>>(&Ok::<R, String>(reply), plain, REPLY_BYTES_MAX))
}

fn delimit(encoded: Result<Vec<u8>, String>) -> Result<Bytes, String> {
    let mut encoded = encoded.map_err(|error| format!("the reply {error}"))?;
    if message::is_cbor(&encoded) {
        return Ok([&[0][..], &(encoded.len() as u32).to_be_bytes(), &encoded].concat().into());
    }
    encoded.push(b'\n');
    Ok(encoded.into())
}

/// Encodes a handler's error, with its delimiter.
pub(crate) fn failure_line(reason: &str) -> Bytes {
    // JSON escapes a byte with up to six bytes.
    let reason = &reason[..reason.floor_char_boundary(REPLY_BYTES_MAX / 8)];
    format!("{}\n", serde_json::json!({ "Err": reason })).into()
}

/// Decodes the replies in a response.
///
/// # Errors
/// The response was interrupted or is malformed.
fn replies<R>(body: Body, decode: DecodeReply<R>) -> impl Stream<Item = Result<Result<R, String>, BoxError>> {
    let reader = StreamReader::new(body.into_data_stream().map_err(std::io::Error::other));
    stream::try_unfold(reader, move |mut reader| async move {
        let mut line = Vec::new();
        if message::is_cbor(reader.fill_buf().await?) {
            reader.consume(1);
            let length = u64::from(reader.read_u32().await?).min(REPLY_BYTES_MAX as u64);
            (&mut reader).take(length).read_to_end(&mut line).await?;
            return Ok(Some((decode(&line)?, reader)));
        }
        (&mut reader).take(REPLY_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line).await?;
        match line.pop() {
            None => Ok(None),
            Some(b'\n') => Ok(Some((decode(&line)?, reader))),
            Some(_) => Err(format!("a reply of {} bytes is truncated", line.len() + 1).into()),
        }
    })
}
