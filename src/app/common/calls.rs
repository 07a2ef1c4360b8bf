//! Typed calls between the participants of a service.
//!
//! They go to `/-/KIND/NAME/VERSION/METHOD`, a path that no application message can have. All are
//! idempotent, so they are relayed around a broken link, and abandoned when their target is declared dead.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::{Request, StatusCode};
use serde::{Serialize, de::DeserializeOwned};

use super::retry::Retry;
use crate::{
    encoding::value,
    key::{Key, NodeName},
    net::wire::multiplex::ServiceCall,
    provider::{BoxError, CLIENT, CallProgress, Handlers, ToHandler, full},
    request::{Undelivered, deliver_to, direct_call::DirectCall},
    route_error::AttemptError,
    runtime::Shared,
    util::{body::buffer_prefix, header::header_value},
};

/// The size limit of a reply: one value and its envelope.
const REPLY_BYTES_MAX: usize = value::BYTES_MAX + (64 << 10);
/// Most calls and replies are encoded without growing a buffer of this size.
const USUAL_BYTES: usize = 512;

/// A call to a service on one node.
pub(crate) trait Call: Serialize + DeserializeOwned + Send + Sync + 'static {
    type Reply: Serialize + DeserializeOwned + Send;
    const METHOD: &'static str;
}

/// The receiver of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Address<'a> {
    pub(crate) node: &'a NodeName,
    pub(crate) service: &'a str,
    pub(crate) version: u16,
}

/// What a call does if it travels as a message, and all streams to its receiver are in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenFull {
    Wait,
    Fail,
}

/// The reference from a handler to its service. It is weak, because the node owns its handlers.
pub(crate) type Link<T> = Arc<OnceLock<Weak<T>>>;

/// Returns the service behind `link`, if it is running.
pub(crate) fn linked<T>(link: &Link<T>) -> Result<Arc<T>, BoxError> {
    link.get().and_then(Weak::upgrade).ok_or_else(|| "the node is starting or stopping".into())
}

/// Registers the handler of one call.
pub(crate) fn serve<T, C, F>(
    handlers: Handlers,
    service: (&str, u16),
    link: &Link<T>,
    handle: fn(Arc<T>, Key, C) -> F,
) -> Handlers
where
    T: Send + Sync + 'static,
    C: Call,
    F: Future<Output = C::Reply> + Send + 'static,
{
    serve_quickly(handlers, service, link, |_, call| CallProgress::Left(call), handle)
}

/// Like [`serve`], with a fast path: `begin` runs first, inline in the task that reads the connection. It must be quick and must not wait.
pub(crate) fn serve_quickly<T, C, F>(
    handlers: Handlers,
    (service, version): (&str, u16),
    link: &Link<T>,
    begin: fn(&T, C) -> CallProgress<C::Reply, C>,
    handle: fn(Arc<T>, Key, C) -> F,
) -> Handlers
where
    T: Send + Sync + 'static,
    C: Call,
    F: Future<Output = C::Reply> + Send + 'static,
{
    let link = link.clone();
    let encode_reply = |reply| encode(&Ok::<C::Reply, String>(reply));
    handlers.on_bytes(path::<C>(service, version), move |key, bytes| {
        let (service, call) = match linked(&link).and_then(|service| Ok((service, ciborium::from_reader(bytes)?))) {
            Ok(received) => received,
            Err(error) => return CallProgress::Done(encode(&Err::<(), _>(error.to_string()))),
        };
        match begin(&service, call) {
            CallProgress::Done(reply) => CallProgress::Done(encode_reply(reply)),
            CallProgress::Left(call) => CallProgress::Left(handle(service, key, call).map(encode_reply)),
        }
    })
}

/// Sends a call, and waits up to `timeout` for the reply.
pub(crate) async fn send<C: Call>(
    shared: &Arc<Shared>,
    to: Address<'_>,
    key: &Key,
    call: &C,
    timeout: Duration,
    when_full: WhenFull,
) -> Result<C::Reply, BoxError> {
    let call = ServiceCall { path: path::<C>(to.service, to.version), key: key.clone(), body: encode(call) };
    decode_reply::<C>(&exchange(shared, to.node, call, C::METHOD, timeout, when_full).await?)
}

/// Like [`send`], but returns `None` instead of using a relay. The caller has to notice the receiver's death.
pub(crate) async fn send_directly<C: Call>(
    shared: &Shared,
    to: Address<'_>,
    key: &Key,
    call: &C,
    timeout: Duration,
) -> Option<Result<C::Reply, BoxError>> {
    let call = ServiceCall { path: path::<C>(to.service, to.version), key: key.clone(), body: encode(call) };
    let mut replies = DirectCall::from(&call).start(shared, to.node).await?;
    let reply = async {
        let reply = tokio::time::timeout(timeout, replies.next()).await.map_err(|_| AttemptError::Timeout)?;
        decode_reply::<C>(&reply.ok_or("the reply is empty")??)
    };
    Some(reply.await)
}

fn decode_reply<C: Call>(reply: &[u8]) -> Result<C::Reply, BoxError> {
    Ok(ciborium::from_reader::<Result<C::Reply, String>, _>(reply)??)
}

fn exchange<'a>(
    shared: &'a Arc<Shared>,
    node: &'a NodeName,
    call: ServiceCall,
    method: &'static str,
    timeout: Duration,
    when_full: WhenFull,
) -> BoxFuture<'a, Result<Bytes, BoxError>> {
    Box::pin(async move {
        let reply = async {
            let replies = DirectCall::from(&call).start(shared, node).await;
            match replies {
                Some(mut replies) => Ok(replies.next().await.ok_or("the reply is empty")??),
                None => Box::pin(send_as_message(shared, node, call, method, when_full)).await,
            }
        };
        tokio::select! {
            biased;
            reply = reply => reply,
            _ = shared.lookup.view.wait_for(|view| !view.is_alive(node)), if *node != shared.context.name => Err("it died".into()),
            () = tokio::time::sleep(timeout) => Err(AttemptError::Timeout.into()),
        }
    })
}

async fn send_as_message(
    shared: &Arc<Shared>,
    node: &NodeName,
    call: ServiceCall,
    method: &'static str,
    when_full: WhenFull,
) -> Result<Bytes, BoxError> {
    let mut retry = Retry::default();
    let response = loop {
        // Each method counts as a client of its own, so that slow calls cannot take all streams from quick ones.
        let request = Request::post(&call.path).header(CLIENT, header_value(method)?);
        let request = request.extension(ToHandler { may_repeat: true }).body(full(call.body.clone()))?;
        match deliver_to(shared, node, &call.key, request).await {
            Ok(response) => break response,
            Err(Undelivered { error: AttemptError::Overloaded, .. }) if when_full == WhenFull::Wait => {}
            Err(undelivered) => return Err(undelivered.error.into()),
        }
        retry.pause(shared).await;
    };
    let status = response.status();
    let body = buffer_prefix(response.into_body(), REPLY_BYTES_MAX).await?;
    let body = body.into_bytes().map_err(|_| "the reply is too large")?;
    if status != StatusCode::OK {
        return Err(format!("{status}: {}", String::from_utf8_lossy(&body)).into());
    }
    Ok(body)
}

fn path<C: Call>(service: &str, version: u16) -> String {
    format!("/-/{service}/{version}/{}", C::METHOD)
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    encode_with_capacity(message, USUAL_BYTES)
}

pub(crate) fn encode_with_capacity(message: &impl Serialize, capacity: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(capacity);
    ciborium::into_writer(message, &mut bytes).expect("calls and replies are plain data");
    bytes.into()
}
