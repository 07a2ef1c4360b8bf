//! The reply of any method, as it travels and as it is recorded for an idempotency key.
//!
//! A refusal is encoded by itself, within the reply. So a node whose version of the method has another refusal, or none, still reads
//! that the call was refused, and can pass the refusal on.

use std::{convert::Infallible, fmt};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::app::encoding::message::{self, Accepted};

/// Within a reply of 4 MiB, JSON may be escaped to twice its size.
const REFUSAL_BYTES_MAX: usize = 1 << 20;

/// `V` is an enum with the reply of each method.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply<V> {
    /// The method has returned this.
    Ok(V),
    /// The method has refused.
    Refused(Refusal),
    /// The method of an actor in memory has failed. An error of its handler would end it.
    Failed(String),
}

/// An encoded refusal.
#[derive(Debug, Serialize, Deserialize)]
pub enum Refusal {
    /// Its JSON text.
    Json(String),
    /// Its CBOR, after the byte that names that format. JSON would change it.
    Cbor(Bytes),
}

impl<V> Reply<V> {
    /// Wraps the result of a method that can refuse.
    ///
    /// # Errors
    /// The refusal cannot be encoded.
    pub fn of<T, E: Serialize + DeserializeOwned>(result: Result<T, E>, wrap: fn(T) -> V) -> anyhow::Result<Self> {
        match result {
            Ok(value) => Ok(Self::Ok(wrap(value))),
            Err(refusal) => {
                let encoded = message::encode(&refusal, Accepted::JsonOrCbor, REFUSAL_BYTES_MAX);
                Refusal::new(encoded).map(Self::Refused)
            }
        }
    }
}

impl Refusal {
    fn new(encoded: Result<Bytes, String>) -> anyhow::Result<Self> {
        let encoded = encoded.map_err(|error| anyhow::anyhow!("the refusal {error}"))?;
        if message::is_cbor(&encoded) {
            return Ok(Self::Cbor(encoded));
        }
        Ok(Self::Json(String::from_utf8(encoded.into())?))
    }

    /// Decodes it for a caller.
    ///
    /// # Errors
    /// It is no `E`.
    pub fn decode<E: DeserializeOwned>(&self) -> Result<E, String> {
        let encoded = match self {
            Self::Json(text) => text.as_bytes(),
            Self::Cbor(bytes) => bytes,
        };
        message::decode(encoded).map_err(|error| self.undecodable(&error))
    }

    /// Describes it for a caller whose version of the method cannot refuse.
    ///
    /// # Errors
    /// Always.
    pub fn unexpected(&self) -> Result<Infallible, String> {
        Err(self.undecodable("its version of the method has no refusal"))
    }

    fn undecodable(&self, reason: &str) -> String {
        format!("the call was refused with {self}, which this node cannot decode: {reason}")
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Json(text) => write!(f, "{text:.500}"),
            Self::Cbor(bytes) => write!(f, "{} bytes of CBOR", bytes.len()),
        }
    }
}
