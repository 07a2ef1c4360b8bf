//! Hides the type of a cache's values, so that an application compiles only their serde code for each cache.

use std::{any::Any, sync::Arc};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::encoding::{
    fields::Fields,
    size,
    value::{self, Format},
};

const ONE_TYPE: &str = "a cache holds only values of its own type";

/// A decoded value. Only the cache's handle and its [`ValueCodec`] know the type.
pub(super) type Value = Arc<dyn Any + Send + Sync>;

/// All that depends on the type of the values.
#[derive(Clone, Copy)]
pub(super) struct ValueCodec {
    /// Estimates the memory of a value.
    pub(super) decoded_bytes: fn(&Value) -> usize,
    /// Encodes a value in the first format that carries it.
    pub(super) encode: fn(&Value) -> Result<Bytes, String>,
    pub(super) encode_in: fn(Format, &Value) -> Result<Bytes, String>,
    pub(super) decode: fn(&[u8]) -> Result<Value, String>,
    pub(super) fields: fn(&Value) -> Fields,
}

impl ValueCodec {
    pub(super) fn of<V: Serialize + DeserializeOwned + Send + Sync + 'static>() -> Self {
        Self {
            decoded_bytes: |value| size::decoded_bytes(downcast_ref::<V>(value)),
            encode: |value| value::encode(downcast_ref::<V>(value)),
            encode_in: |format, value| format.encode(downcast_ref::<V>(value)),
            decode: |bytes| value::decode::<V>(bytes).map(erase),
            fields: |value| Fields::of(downcast_ref::<V>(value)),
        }
    }
}

pub(super) fn erase<V: Any + Send + Sync>(value: V) -> Value {
    Arc::new(value)
}

pub(super) fn downcast<V: Any + Send + Sync>(value: Value) -> Arc<V> {
    value.downcast().expect(ONE_TYPE)
}

pub(super) fn downcast_ref<V: Any>(value: &Value) -> &V {
    value.downcast_ref().expect(ONE_TYPE)
}
