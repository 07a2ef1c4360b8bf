//! The stored form of a state: a CBOR map with the type's `version`, the `fields` that it knew, and the encoded `state`.

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::app::{
    encoding::{fields::Fields, value},
    services::calls,
};

/// A state as it was saved, perhaps by an earlier version of its type.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OldState {
    version: u16,
    fields: Fields,
    state: Bytes,
}

impl OldState {
    /// Returns the [version](super::Durable::VERSION) that has saved it.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Decodes it as `T`.
    ///
    /// # Errors
    /// It is no `T`, or has a field or variant that `T` would drop.
    pub fn decode<T: Serialize + DeserializeOwned>(&self) -> anyhow::Result<T> {
        let state: T = self.decode_lossy()?;
        let is_whole = Fields::of(&state).include(&self.fields)
            || value::encode(&state).is_ok_and(|again| value::contains(&again, &self.state));
        ensure!(
            is_whole,
            "it has fields that this type lacks; finish the deployment, or increase VERSION and migrate it"
        );
        Ok(state)
    }

    /// Decodes it as `T`, and drops what `T` lacks.
    ///
    /// # Errors
    /// It is no `T`.
    pub fn decode_lossy<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        value::decode_changed(&self.state).map_err(|error| anyhow!(error))
    }

    pub(super) fn parse(record: &[u8]) -> anyhow::Result<Self> {
        Ok(ciborium::from_reader(record)?)
    }
}

/// Returns the record of an encoded `state`. Its fields are those that survive a load by the same type.
pub(super) fn encode<T: Serialize + DeserializeOwned>(version: u16, state: Bytes) -> Result<Bytes, String> {
    let fields = Fields::of(&value::decode::<T>(&state)?);
    Ok(calls::encode(&OldState { version, fields, state }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_pinned() {
        let record = b"\xa3gversion\x02ffields@estateB\x00\x07";
        assert_eq!(encode::<u8>(2, value::encode(&7).unwrap()).unwrap(), &record[..]);
        assert_eq!(OldState::parse(record).unwrap().decode::<f64>().unwrap(), 7.0);
    }
}
