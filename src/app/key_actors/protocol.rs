//! What a caller needs to know of an actor type, as a value. A program that only calls an actor does not compile its handlers.

use bytes::Bytes;

use super::{
    actor::KeyActor,
    messages::{Order, Outcome},
    payload::Payload,
};
use crate::{
    app::{
        encoding::message::{self, Accepted},
        services::deadlock::TaskId,
    },
    client::{Client, MessageError},
    core::membership::ServiceId,
    key::Key,
    provider::MessageType,
};

pub(super) struct Protocol {
    /// Orders have the name and the version of their actor type.
    pub(super) orders: MessageType<Outcome>,
    encode_order: fn(Order<&Payload>, Accepted, usize) -> Result<Bytes, String>,
}

impl Protocol {
    pub(super) fn of<A: KeyActor>() -> &'static Self {
        &const {
            let orders = MessageType::new(A::NAME, A::VERSION, A::REPEATABLE, decode_outcome::<A>);
            Self { orders, encode_order: encode_order::<A> }
        }
    }

    pub(super) fn name(&self) -> &'static str {
        self.orders.name
    }

    pub(super) fn version(&self) -> u16 {
        self.orders.version
    }

    pub(super) fn is_repeatable(&self) -> bool {
        self.orders.is_repeatable
    }

    pub(super) fn service_id(&self) -> ServiceId {
        ServiceId { name: format!("actor/{}", self.name()), version: self.version() }
    }

    pub(super) fn task_id(&self, key: &Key) -> TaskId {
        TaskId { service: self.service_id().to_string(), key: key.clone() }
    }

    /// Encodes `order` so that every member can read it.
    pub(super) fn encode(&self, client: &Client, order: &Order) -> Result<Bytes, MessageError> {
        client
            .encode_with(&|accepted, bytes_max| (self.encode_order)(order.with_borrowed_request(), accepted, bytes_max))
    }
}

fn encode_order<A: KeyActor>(order: Order<&Payload>, accepted: Accepted, bytes_max: usize) -> Result<Bytes, String> {
    let order = order.map(Payload::downcast_ref::<A::Request>);
    message::encode_as::<Order<A::Request>>(&order, accepted, bytes_max)
}

fn decode_outcome<A: KeyActor>(encoded: &[u8]) -> Result<Result<Outcome, String>, String> {
    let result: Result<Outcome<A::Reply>, String> = message::decode(encoded)?;
    Ok(result.map(|outcome| outcome.map(Payload::new)))
}
