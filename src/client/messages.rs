//! Typed messages to keys. Application handlers process them on the nodes that hold the keys.

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;

use super::Client;
use crate::{
    encoding::message,
    key::{Key, NodeName},
    provider::{Body, CBOR, CLIENT, Message, MessageType, ServedBy, ToHandler, full, type_of},
    request::{Undelivered, deliver, deliver_to},
    route_error::{Attempt, AttemptError, RouteError, retry_after},
};

/// The size limit of a message. Nodes buffer it until the reply.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The start of the error for a message that its receiver cannot decode whole, and so does not handle.
pub(crate) const UNREADABLE: &str = "the message cannot be read";
/// The concurrency of [`Client::map`].
const MAP_CONCURRENCY: usize = 32;

/// Ends the text of an error whose variant alone would say that the call has not run. Those variants have no private field for that.
/// An application's text that ends like this can only cause doubt.
const MAY_HAVE_RUN: &str = "; the call may have run all the same";

/// Why a message has no reply.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The message would not be decoded as it is, or exceeds 256 KiB, or it comes from a durable actor whose state has not been saved.
    #[error("the message cannot be sent: {0}")]
    NotSent(String),
    /// No node accepted the message. The error lists each attempt.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// No holder has a handler for this message and version.
    #[error("{node} has no handler for {message}, only for {known}")]
    Unknown {
        /// The last node that was tried.
        node: NodeName,
        /// The name and the version of the message.
        message: String,
        /// The messages that the node has handlers for.
        known: String,
    },
    /// The handler returned an error, panicked, timed out, or could not parse the message.
    #[error("{node}: {reason}")]
    Handler {
        /// The node on which it ran.
        node: NodeName,
        /// Its error.
        reason: String,
    },
    /// The reply was truncated or has the wrong type. The node may have processed the message.
    #[error("the reply of {node} cannot be read: {reason}")]
    Reply {
        /// The node that replied.
        node: NodeName,
        /// What is wrong.
        reason: String,
    },
    /// The caller is an actor or a loader that the target itself waits for, directly or through others. The target never
    /// gets the call.
    #[error("deadlock: these calls form a cycle: {0}")]
    Cycle(String),
}

impl MessageError {
    /// Returns whether the actor may have got the request of a failed [`ask`](crate::KeyActorHandle::ask), or may still get it. If
    /// not, it is safe to send the request again. The answer covers all attempts of the call, and is `true` when in doubt.
    ///
    /// For a [repeatable](Message::REPEATABLE) message to a provider's key, it covers only the last attempt.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        match self {
            Self::NotSent(text) | Self::Cycle(text) | Self::Unknown { known: text, .. } => text.ends_with(MAY_HAVE_RUN),
            Self::Route(RouteError::Failed { attempts, .. }) => {
                !attempts.iter().any(|attempt| attempt.is_without_effect)
            }
            Self::Route(_) | Self::Handler { .. } | Self::Reply { .. } => true,
        }
    }

    /// Records what the caller knows about all attempts, for [`MessageError::may_have_run`].
    pub(crate) fn with_outcome(mut self, may_have_run: bool) -> Self {
        match &mut self {
            Self::NotSent(text) | Self::Cycle(text) | Self::Unknown { known: text, .. } if may_have_run => {
                text.push_str(MAY_HAVE_RUN);
            }
            Self::Route(RouteError::Failed { attempts, .. }) => {
                for attempt in attempts {
                    attempt.is_without_effect = !may_have_run;
                }
            }
            _ => {}
        }
        self
    }
}

/// One node's reply to a message.
pub type Replied<M> = Result<<M as Message>::Reply, MessageError>;

/// # Messages to providers
impl Client {
    /// Sends `message` to the [handler](crate::provider::Handlers) on a holder of `key`, preferring this node. A key
    /// that no node holds is fetched first, within the [request timeout](crate::config::NodeConfig::request_timeout).
    /// After a failure, the message is retried on another holder only if it is [repeatable](Message::REPEATABLE) or was
    /// not processed.
    ///
    /// Dropping the future cancels the handler.
    ///
    /// # Errors
    /// See [`MessageError`].
    pub async fn call<M: Message>(&self, key: &Key, message: M) -> Replied<M> {
        let (node, replies) = self.send::<M>(key, encode(&message)?).await?;
        only(node, replies).await
    }

    /// Like [`Client::call`], for a handler that streams replies. If the node fails after the first reply, the stream
    /// ends with an error.
    ///
    /// # Errors
    /// See [`MessageError`].
    pub async fn call_stream<M: Message>(
        &self,
        key: &Key,
        message: M,
    ) -> Result<BoxStream<'static, Replied<M>>, MessageError> {
        Ok(self.send::<M>(key, encode(&message)?).await?.1)
    }

    /// Sends `message` to every live holder of `key`, and returns the results ordered by node. The result is empty if
    /// no node holds the key.
    ///
    /// # Errors
    /// The message cannot be sent.
    pub async fn call_all<M: Message>(
        &self,
        key: &Key,
        message: M,
    ) -> Result<Vec<(NodeName, Replied<M>)>, MessageError> {
        let text = encode(&message)?;
        self.pass_barrier().await?;
        let mut holders = self.shared.lookup.holders_by_preference(key);
        holders.sort_unstable();
        let asked = holders.into_iter().map(|node| async {
            let reply = self.call_at(type_of::<M>(), &node, key, text.clone()).await;
            let reply = reply.unwrap_or_else(|undelivered| Err(alone(key, &node, undelivered.error)));
            (node, reply)
        });
        Ok(futures::future::join_all(asked).await)
    }

    /// Sends `message` to each known key with `prefix`. Replies arrive in key order, with backpressure and at most 32
    /// calls in flight. To resume, pass the last key as `after`.
    ///
    /// # Errors
    /// The message cannot be sent.
    pub fn map<M: Message>(
        &self,
        prefix: impl Into<String>,
        after: Option<Key>,
        message: M,
    ) -> Result<BoxStream<'static, (Key, Replied<M>)>, MessageError> {
        let text = encode(&message)?;
        let prefix = prefix.into();
        let client = self.clone();
        let lister = client.clone();
        let pages = stream::unfold(after, move |after| {
            let client = lister.clone();
            let prefix = prefix.clone();
            async move {
                let keys = client.keys(&prefix, after, client.shared.context.limits.page_keys).await;
                let last = keys.last()?.clone();
                Some((stream::iter(keys), Some(last)))
            }
        });
        let call = move |key: Key| {
            let client = client.clone();
            let text = text.clone();
            async move {
                let reply = match client.send::<M>(&key, text).await {
                    Ok((node, replies)) => only(node, replies).await,
                    Err(error) => Err(error),
                };
                (key, reply)
            }
        };
        Ok(pages.flatten().map(call).buffered(MAP_CONCURRENCY).boxed())
    }

    /// Waits until the state of the calling actor is saved, if this is the client of a durable one.
    pub(crate) async fn pass_barrier(&self) -> Result<(), MessageError> {
        self.barrier().pass().await.map_err(|error| MessageError::NotSent(error.to_string()))
    }

    /// Sends a serialized message to `node`.
    pub(crate) async fn call_at<R: Send + 'static>(
        &self,
        message: &MessageType<R>,
        node: &NodeName,
        key: &Key,
        text: Bytes,
    ) -> Result<Result<R, MessageError>, Undelivered> {
        Ok(only(node.clone(), self.stream_at(message, node, key, text, None).await?).await)
    }

    /// Like [`Client::call_at`], for any number of replies. The message counts towards the stream limit of `client`.
    pub(crate) async fn stream_at<R: Send + 'static>(
        &self,
        message: &MessageType<R>,
        node: &NodeName,
        key: &Key,
        text: Bytes,
        client: Option<HeaderValue>,
    ) -> Result<BoxStream<'static, Result<R, MessageError>>, Undelivered> {
        let mut request = request(message, text);
        request.headers_mut().extend(client.map(|client| (CLIENT, client)));
        let response = deliver_to(&self.shared, node, key, request).await?;
        Ok(read(message, node.clone(), response).await.unwrap_or_else(|error| stream::iter([Err(error)]).boxed()))
    }

    /// Routes a serialized message, and returns the response with the node that sent it.
    async fn send<M: Message>(
        &self,
        key: &Key,
        text: Bytes,
    ) -> Result<(NodeName, BoxStream<'static, Replied<M>>), MessageError> {
        self.pass_barrier().await?;
        let response =
            self.shared.context.while_running(key, deliver(&self.shared, key, request(type_of::<M>(), text))).await?;
        let answered = response.extensions().get::<ServedBy>();
        let node = answered.map_or_else(|| self.shared.context.name.clone(), |answered| answered.node.clone());
        Ok((node.clone(), read(type_of::<M>(), node, response).await?))
    }
}

fn encode<M: Message>(message: &M) -> Result<Bytes, MessageError> {
    message::encode(message, MESSAGE_BYTES_MAX).map_err(|error| MessageError::NotSent(format!("it {error}")))
}

fn request<R>(message: &MessageType<R>, text: Bytes) -> Request<Body> {
    let mut request = Request::post(message.path())
        .header(http::header::ACCEPT, CBOR)
        .body(full(text))
        .expect("names of messages are paths");
    request.extensions_mut().insert(ToHandler { may_repeat: message.is_repeatable });
    request
}

/// Builds the error for a message that was sent only to `node`.
fn alone(key: &Key, node: &NodeName, error: AttemptError) -> MessageError {
    let attempts = vec![Attempt::new(node.clone(), error)];
    RouteError::Failed { key: key.clone(), retry_after: retry_after(&attempts), attempts }.into()
}

/// Parses the replies in a response.
async fn read<R: Send + 'static>(
    message: &MessageType<R>,
    node: NodeName,
    response: Response<Body>,
) -> Result<BoxStream<'static, Result<R, MessageError>>, MessageError> {
    let status = response.status();
    let body = response.into_body();
    if status == StatusCode::OK {
        let replies = message.replies(body).map(move |reply| match reply {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(reason)) => Err(MessageError::Handler { node: node.clone(), reason }),
            Err(error) => Err(MessageError::Reply { node: node.clone(), reason: error.to_string() }),
        });
        let until_error = replies.scan(false, |has_failed, reply| {
            let is_item = !std::mem::replace(has_failed, reply.is_err());
            std::future::ready(is_item.then_some(reply))
        });
        return Ok(until_error.boxed());
    }
    let text = body.collect().await.map(|body| String::from_utf8_lossy(&body.to_bytes()).into_owned());
    let text = text.unwrap_or_else(|error| error.to_string());
    Err(match status {
        StatusCode::NOT_IMPLEMENTED => MessageError::Unknown { node, message: message.path(), known: text },
        StatusCode::BAD_REQUEST => MessageError::Handler { node, reason: format!("{UNREADABLE}: {text}") },
        _ => MessageError::Handler { node, reason: text },
    })
}

/// Returns the single reply of a handler.
async fn only<R>(node: NodeName, mut replies: BoxStream<'static, Result<R, MessageError>>) -> Result<R, MessageError> {
    let missing = || MessageError::Reply { node, reason: "it is empty".to_owned() };
    replies.next().await.unwrap_or_else(|| Err(missing()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_variant_and_denies_a_run_only_if_that_is_known() {
        let node = NodeName::new("a").unwrap();
        let failed = alone(&Key::new("key").unwrap(), &node, AttemptError::Timeout);
        assert!(failed.may_have_run());
        let unknown = MessageError::Unknown { node: node.clone(), message: String::new(), known: String::new() };
        for error in [failed, unknown, MessageError::NotSent(String::new()), MessageError::Cycle(String::new())] {
            for may_have_run in [false, true] {
                let marked = error.clone().with_outcome(may_have_run);
                assert_eq!(marked.may_have_run(), may_have_run, "{marked}");
                assert_eq!(std::mem::discriminant(&marked), std::mem::discriminant(&error));
            }
        }
        assert!(MessageError::Handler { node, reason: String::new() }.with_outcome(false).may_have_run());
    }
}
