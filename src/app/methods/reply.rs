//! The reply of any method, as it travels and as it is recorded for an idempotency key.
//!
//! A refusal is encoded by itself, within the reply. So a node whose version of the method has another refusal, or none, still reads
//! that the call was refused, and can pass the refusal on.

use std::{convert::Infallible, fmt};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::encoding::message;

/// Within a reply of 4 MiB, JSON may be escaped to twice its size.
const REFUSAL_BYTES_MAX: usize = 1 << 20;

/// A type's enum with a variant for the value of each method, and one for a [`MethodError`].
///
/// A generic wrapper around the values would be simpler, but each level of an enum adds to a call's time and to a type's build time.
pub trait Reply: Serialize + DeserializeOwned + Send + 'static {
    /// Wraps `error`.
    fn of_error(error: MethodError) -> Self;
    /// Returns the error, if it has no value.
    fn error(&self) -> Option<&MethodError>;
}

/// What a method has returned instead of a value.
#[derive(Debug, Serialize, Deserialize)]
pub enum MethodError {
    /// It has refused.
    Refused(Refusal),
    /// It has failed, in an actor in memory, which keeps its state.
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

/// Wraps the result of a method that can refuse.
///
/// # Errors
/// The refusal cannot be encoded.
pub fn reply_of<T, E: Serialize + DeserializeOwned + Send, R: Reply>(
    result: Result<T, E>,
    wrap: fn(T) -> R,
) -> anyhow::Result<R> {
    match result {
        Ok(value) => Ok(wrap(value)),
        Err(refusal) => {
            let refusal = Refusal::new(message::encode(&refusal, REFUSAL_BYTES_MAX))?;
            Ok(R::of_error(MethodError::Refused(refusal)))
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
    pub fn decode<E: DeserializeOwned + Send>(&self) -> Result<E, String> {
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
