//! The summary of a durable actor's state (pure).

use std::sync::Arc;

use serde::Serialize;

const BYTES_MAX: usize = 1 << 20;

/// The JSON that SQL queries see of a state. See [`Durable::SUMMARY`](crate::Durable::SUMMARY).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary(pub(crate) Result<Arc<str>, String>);

impl Summary {
    /// Encodes `value`. If that fails or exceeds 1 MiB, the state is saved without a summary.
    #[must_use]
    pub fn of(value: &(impl Serialize + ?Sized)) -> Self {
        Self::of_json(serde_json::to_string(value))
    }

    fn of_json(json: serde_json::Result<String>) -> Self {
        Self(match json {
            Ok(json) if json.len() <= BYTES_MAX => Ok(json.into()),
            Ok(json) => Err(format!("it has {} bytes, but the limit is {BYTES_MAX}", json.len())),
            Err(error) => Err(format!("it cannot be encoded as JSON: {error}")),
        })
    }
}
