//! What a host needs of a durable type. An application compiles this for each of its types, but not the host.

use std::{any::type_name, cmp::Ordering, marker::PhantomData, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;

use super::{
    definition::{Context, Durable, Response, protocol},
    outbox::DELAY_MAX,
    record::{OldState, Snapshot, decode_message},
};
use crate::{
    app::{
        encoding::{
            digest::is_equivalent,
            json,
            message::{self, Accepted},
            size,
            value::{self, Format},
        },
        key_actors::{Order, Outcome, Payload, Protocol},
    },
    provider::{BoxError, reply_line},
};

/// Leaves room for the envelope within the 4 MiB of a reply.
const RECORDED_BYTES_MAX: usize = (4 << 20) - 128;

/// The constants of a [`Durable`] type.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) protocol: &'static Protocol,
    pub(super) version: u16,
    pub(super) confirms_reads: bool,
    pub(super) idle: Duration,
    pub(super) idle_bytes_max: u64,
    pub(super) handler_timeout: Option<Duration>,
    pub(super) concurrent_handlers_max: Option<usize>,
    pub(super) key_retention: Duration,
    /// Whether it replies with a `Result`, and does not say what an `Err` does.
    pub(super) lacks_on_err: bool,
}

/// A [`Durable`] type without its types. Each [`Payload`] is a state, unless it is named otherwise.
pub(super) trait Behavior: Send + Sync {
    /// Also returns the path of a field that this type's request lacks.
    fn decode_order(&self, encoded: &[u8]) -> Result<(Order, Option<String>), String>;
    /// A reply is a [`Response`].
    fn encode_outcome(&self, outcome: Result<Outcome, BoxError>, accepted: Accepted) -> Vec<u8>;
    /// Returns the state of a stored record, or the default.
    fn load(&self, record: Option<&[u8]>) -> anyhow::Result<Payload>;
    /// Returns a stored state of this version in JSON, unless that would not show all of it.
    fn readable(&self, stored: &OldState) -> Option<Bytes>;
    fn snapshot(&self, state: &Payload) -> Result<Snapshot, String>;
    fn decode(&self, encoded: &[u8]) -> Result<Payload, String>;
    /// See [`Snapshot::update`].
    fn update(&self, snapshot: &mut Snapshot, state: &Payload) -> Result<Option<Bytes>, String>;
    fn decoded_bytes(&self, state: &Payload) -> usize;
    /// Returns the request of a stored message.
    fn decode_message(&self, body: &[u8]) -> Result<Payload, String>;
    fn encode_request(&self, request: &Payload) -> Result<Bytes, String>;
    /// Compares two results of [`Behavior::encode_request`], which may come from different versions of the type.
    fn is_same_request(&self, first: &[u8], second: &[u8]) -> bool;
    fn encode_reply(&self, reply: &Payload) -> Result<Bytes, String>;
    fn decode_reply(&self, encoded: &[u8]) -> Result<Payload, String>;
    /// Returns the reply.
    fn handle<'a>(
        &self,
        state: &'a mut Payload,
        request: Payload,
        context: &'a Context,
    ) -> BoxFuture<'a, anyhow::Result<Payload>>;
}

pub(super) struct Typed<D>(pub(super) PhantomData<fn() -> D>);

impl Settings {
    pub(super) fn of<D: Durable>() -> Self {
        const { assert!(!matches!(D::CONCURRENT_HANDLERS_MAX, Some(0)), "CONCURRENT_HANDLERS_MAX must be at least 1") };
        Self {
            protocol: protocol::<D>(),
            version: D::VERSION,
            confirms_reads: D::CONFIRM_READS,
            idle: D::IDLE,
            idle_bytes_max: D::IDLE_BYTES_MAX,
            handler_timeout: D::HANDLER_TIMEOUT,
            concurrent_handlers_max: D::CONCURRENT_HANDLERS_MAX,
            key_retention: D::KEY_RETENTION.min(DELAY_MAX),
            lacks_on_err: D::ON_ERR.undoes.is_none() && is_result(type_name::<D::Reply>()),
        }
    }
}

/// Compares the names, because generic code cannot tell otherwise.
fn is_result(name: &str) -> bool {
    name.split('<').next() == type_name::<Result<(), ()>>().split('<').next()
}

impl Response {
    pub(super) fn into_outcome(self) -> Outcome {
        Outcome::Reply(Payload::new(self))
    }

    fn typed<R: 'static>(untyped: Payload) -> Response<R> {
        let Self { result, should_repeat } = untyped.downcast();
        Response { result: result.map(Payload::downcast), should_repeat }
    }
}

impl<D: Durable> Behavior for Typed<D> {
    fn decode_order(&self, encoded: &[u8]) -> Result<(Order, Option<String>), String> {
        let order: Order<D::Request> = message::decode(encoded)?;
        let borrowed = order.with_borrowed_request();
        let again = if message::is_cbor(encoded) {
            Format::Cbor.encode(&borrowed).ok()
        } else {
            serde_json::to_vec(&borrowed).ok().map(Bytes::from)
        };
        let dropped = again.and_then(|again| message::dropped_field(encoded, &again));
        Ok((order.map(Payload::new), dropped))
    }

    fn encode_outcome(&self, outcome: Result<Outcome, BoxError>, accepted: Accepted) -> Vec<u8> {
        reply_line(outcome.map(|outcome| outcome.map(Response::typed::<D::Reply>)), accepted)
    }

    fn load(&self, record: Option<&[u8]>) -> anyhow::Result<Payload> {
        let Some(record) = record else { return Ok(Payload::new(D::default())) };
        let old = OldState::parse(record)?;
        let state: D = match old.version().cmp(&D::VERSION) {
            Ordering::Less => D::migrate(&old)?,
            Ordering::Equal => old.decode()?,
            Ordering::Greater => {
                anyhow::bail!("it has version {}, but this node knows only {}", old.version(), D::VERSION)
            }
        };
        Ok(Payload::new(state))
    }

    fn readable(&self, stored: &OldState) -> Option<Bytes> {
        let state: D = stored.decode().ok().filter(|_| stored.version() == D::VERSION)?;
        json::readable(stored.encoded(), &state)
    }

    fn snapshot(&self, state: &Payload) -> Result<Snapshot, String> {
        Snapshot::of(state.downcast_ref::<D>())
    }

    fn decode(&self, encoded: &[u8]) -> Result<Payload, String> {
        value::decode::<D>(encoded).map(Payload::new)
    }

    fn update(&self, snapshot: &mut Snapshot, state: &Payload) -> Result<Option<Bytes>, String> {
        snapshot.update(D::VERSION, state.downcast_ref::<D>())
    }

    fn decoded_bytes(&self, state: &Payload) -> usize {
        size::decoded_bytes(state.downcast_ref::<D>())
    }

    fn decode_message(&self, body: &[u8]) -> Result<Payload, String> {
        decode_message::<D::Request>(body).map(Payload::new)
    }

    fn encode_request(&self, request: &Payload) -> Result<Bytes, String> {
        message::encode(request.downcast_ref::<D::Request>(), Accepted::JsonOrCbor, RECORDED_BYTES_MAX)
    }

    fn is_same_request(&self, first: &[u8], second: &[u8]) -> bool {
        let decode = |encoded| message::decode::<D::Request>(encoded).ok();
        first == second
            || decode(first).zip(decode(second)).is_some_and(|(first, second)| is_equivalent(&first, &second))
    }

    fn encode_reply(&self, reply: &Payload) -> Result<Bytes, String> {
        message::encode(reply.downcast_ref::<D::Reply>(), Accepted::JsonOrCbor, RECORDED_BYTES_MAX)
    }

    fn decode_reply(&self, encoded: &[u8]) -> Result<Payload, String> {
        message::decode::<D::Reply>(encoded).map(Payload::new)
    }

    fn handle<'a>(
        &self,
        state: &'a mut Payload,
        request: Payload,
        context: &'a Context,
    ) -> BoxFuture<'a, anyhow::Result<Payload>> {
        let state = state.downcast_mut::<D>();
        Box::pin(async move {
            let reply = state.handle(request.downcast(), context).await?;
            if D::ON_ERR.undoes.is_some_and(|undoes| undoes(&reply)) {
                context.refuse();
            }
            Ok(Payload::new(reply))
        })
    }
}
