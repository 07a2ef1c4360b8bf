//! What a caller needs to know of an actor type, as a value. A program that only calls an actor does not compile its handlers.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    actor::KeyActor,
    messages::{Order, Outcome},
    payload::Payload,
};
use crate::{
    app::common::{deadlock::TaskId, spans},
    client::{MESSAGE_BYTES_MAX, MessageError},
    core::membership::ServiceId,
    encoding::{message, plain::Plain},
    key::Key,
    provider::MessageType,
};

pub(crate) struct Protocol {
    /// Orders have the name and the version of their actor type.
    pub(crate) orders: MessageType<Outcome>,
    /// The [`Order`]s of a durable type all have version 1, so that calls reach any host during a deployment.
    pub(crate) is_durable: bool,
    encode_order: EncodeOrder,
    plain_request: PlainRequest,
}

type EncodeOrder = fn(Order<&Payload>, Option<Plain>) -> Result<Vec<u8>, String>;
/// Returns the proof that a request needs no trial decode, if there is one.
type PlainRequest = fn(&Payload) -> Option<Plain>;

/// The bounds on requests and replies.
pub(crate) trait Carried: Serialize + DeserializeOwned + Send + 'static {}

impl<T: Serialize + DeserializeOwned + Send + 'static> Carried for T {}

impl Protocol {
    pub(crate) fn of<A: KeyActor>() -> &'static Self {
        &const {
            Self::in_memory::<A::Request, A::Reply>(A::NAME, A::VERSION, A::REPEATABLE, |request| {
                Plain::of(request.downcast_ref::<A::Request>())
            })
        }
    }

    pub(crate) const fn in_memory<Request: Carried, Reply: Carried>(
        name: &'static str,
        version: u16,
        is_repeatable: bool,
        plain_request: PlainRequest,
    ) -> Self {
        let orders = MessageType::new(name, version, is_repeatable, decode_outcome::<Reply>);
        Self { orders, is_durable: false, encode_order: encode_order::<Request>, plain_request }
    }

    pub(crate) const fn durable<Request: Carried, Reply: Carried>(
        name: &'static str,
        plain_request: PlainRequest,
    ) -> Self {
        Self { is_durable: true, ..Self::in_memory::<Request, Reply>(name, 1, false, plain_request) }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.orders.name
    }

    pub(crate) fn version(&self) -> u16 {
        self.orders.version
    }

    pub(crate) fn is_repeatable(&self) -> bool {
        self.orders.is_repeatable
    }

    pub(crate) fn service_id(&self) -> ServiceId {
        ServiceId { name: format!("actor/{}", self.name()), version: self.version() }
    }

    pub(crate) fn task_id(&self, key: &Key) -> TaskId {
        TaskId { service: self.service_id().to_string().into(), key: key.clone() }
    }

    /// Adds the actor of `key` to the end of an error, because programs may match its start.
    pub(crate) fn name_actor(&self, key: &Key, error: &mut String) {
        *error += &format!(" (actor {} {})", self.name(), spans::id(key));
    }

    pub(crate) fn encode(&self, order: Order<&Payload>) -> Result<Bytes, MessageError> {
        let plain = (self.plain_request)(order.request());
        (self.encode_order)(order, plain).map(Bytes::from).map_err(|error| MessageError::NotSent(format!("it {error}")))
    }
}

fn encode_order<R: Carried>(order: Order<&Payload>, plain: Option<Plain>) -> Result<Vec<u8>, String> {
    let order = order.map(Payload::downcast_ref::<R>);
    message::encode_as::<Order<R>>(&order, plain, MESSAGE_BYTES_MAX)
}

/// Fails if the request has a field that `R` would drop, so that no host runs a call without it.
pub(crate) fn decode_order<R: Carried>(encoded: &[u8]) -> Result<Order, String> {
    let order: Order<R> = message::decode(encoded)?;
    message::require_all_fields::<Order<R>>(encoded, &order.with_borrowed_request(), 1)?;
    Ok(order.map(Payload::new))
}

fn decode_outcome<R: Carried>(encoded: &[u8]) -> Result<Result<Outcome, String>, String> {
    let result: Result<Outcome<R>, String> = message::decode(encoded)?;
    Ok(result.map(|outcome| outcome.map(Payload::new)))
}
