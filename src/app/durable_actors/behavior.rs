//! What a host needs of a durable type. An application compiles this for each of its types, but not the host.

use std::{
    any::type_name,
    cmp::Ordering,
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::{
    definition::{Context, Durable, ReplyLine, Response, protocol},
    due::DELAY_MAX,
    record::{OldState, Snapshot, decode_message},
};
use crate::{
    app::key_actors::{Order, Outcome, Payload, Protocol, decode_order},
    core::app::summary::Summary,
    encoding::{digest::is_equivalent, json, message, round_trip::Original, size},
    provider::success_line,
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
    pub(super) former_id_fields: &'static [&'static str],
    pub(super) has_summary: bool,
    /// Whether it replies with a `Result`, and does not say what an `Err` does.
    pub(super) lacks_on_err: bool,
}

/// A [`Durable`] type without its types. Each [`Payload`] is a state, unless it is named otherwise.
pub(super) trait Behavior: Send + Sync {
    fn decode_order(&self, encoded: &[u8]) -> Result<Order, String>;
    /// Encodes a reply as its caller gets it.
    fn reply_line(&self, reply: Payload) -> Result<ReplyLine, String>;
    /// Returns the state of a stored record, or the default.
    fn load(&self, record: Option<&[u8]>) -> anyhow::Result<Payload>;
    /// Returns a stored state of this version in JSON, unless that would not show all of it.
    fn readable(&self, stored: &OldState) -> Option<Bytes>;
    fn snapshot(&self, state: &Payload, record: Option<&[u8]>) -> Result<Snapshot, String>;
    fn restore(&self, snapshot: &mut Snapshot) -> Result<Payload, String>;
    /// See [`Snapshot::update`].
    fn update(&self, snapshot: &mut Snapshot, state: &Payload) -> Result<Option<Bytes>, String>;
    fn decoded_bytes(&self, state: &Payload) -> usize;
    /// Returns `None` if the type has no summary.
    fn summary(&self, state: &Payload) -> Option<Summary>;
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
            former_id_fields: D::FORMER_ID_FIELDS,
            has_summary: D::SUMMARY.is_some(),
            lacks_on_err: D::ON_ERR.undoes.is_none() && is_result(type_name::<D::Reply>()),
        }
    }
}

/// Returns whether `name` is the type name of a `Result`. Generic code has no other way to tell.
fn is_result(name: &str) -> bool {
    name.split('<').next() == type_name::<Result<(), ()>>().split('<').next()
}

fn load<D: Durable>(record: Option<&[u8]>) -> anyhow::Result<D> {
    let Some(record) = record else { return Ok(D::default()) };
    let old = OldState::parse(record)?;
    let version = old.version();
    match version.cmp(&D::VERSION) {
        Ordering::Less => D::migrate(&old).with_context(|| format!("cannot migrate it from version {version}")),
        Ordering::Equal => old
            .decode()
            .map_err(|error| anyhow!("{error:#}; finish the deployment, or increase VERSION and migrate it")),
        Ordering::Greater => bail!("it has version {version}, but this node knows only {}", D::VERSION),
    }
}

impl<D: Durable> Behavior for Typed<D> {
    fn decode_order(&self, encoded: &[u8]) -> Result<Order, String> {
        decode_order::<D::Request>(encoded)
    }

    fn reply_line(&self, reply: Payload) -> Result<ReplyLine, String> {
        let reply: D::Reply = reply.downcast();
        let plain = D::plain_reply(&reply);
        success_line(Outcome::Reply(Response { result: Ok(reply), should_repeat: false }), plain).map(ReplyLine)
    }

    fn load(&self, record: Option<&[u8]>) -> anyhow::Result<Payload> {
        load::<D>(record).map(Payload::new)
    }

    fn readable(&self, stored: &OldState) -> Option<Bytes> {
        let state: D = stored.decode().ok().filter(|_| stored.version() == D::VERSION)?;
        json::readable(stored.encoded(), &state)
    }

    fn snapshot(&self, state: &Payload, record: Option<&[u8]>) -> Result<Snapshot, String> {
        Snapshot::of(state.downcast_ref::<D>(), record)
    }

    fn restore(&self, snapshot: &mut Snapshot) -> Result<Payload, String> {
        snapshot.restore(load::<D>).map(Payload::new)
    }

    fn update(&self, snapshot: &mut Snapshot, state: &Payload) -> Result<Option<Bytes>, String> {
        snapshot.update(D::VERSION, &Original::new(state.downcast_ref::<D>()))
    }

    fn decoded_bytes(&self, state: &Payload) -> usize {
        size::decoded_bytes(state.downcast_ref::<D>())
    }

    fn summary(&self, state: &Payload) -> Option<Summary> {
        let summarize = D::SUMMARY?;
        let summary = catch_unwind(AssertUnwindSafe(|| summarize(state.downcast_ref())));
        Some(summary.unwrap_or_else(|_| Summary(Err("its function has panicked".to_owned()))))
    }

    fn decode_message(&self, body: &[u8]) -> Result<Payload, String> {
        decode_message::<D::Request>(body).map(Payload::new)
    }

    fn encode_request(&self, request: &Payload) -> Result<Bytes, String> {
        message::encode(request.downcast_ref::<D::Request>(), RECORDED_BYTES_MAX)
    }

    fn is_same_request(&self, first: &[u8], second: &[u8]) -> bool {
        let decode = |encoded| message::decode::<D::Request>(encoded).ok();
        first == second
            || decode(first).zip(decode(second)).is_some_and(|(first, second)| is_equivalent(&first, &second))
    }

    fn encode_reply(&self, reply: &Payload) -> Result<Bytes, String> {
        message::encode(reply.downcast_ref::<D::Reply>(), RECORDED_BYTES_MAX)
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
