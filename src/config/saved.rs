//! Reads the settings in a recording or a script, which any release may have written.

use std::{cell::Cell, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, IntoDeserializer, MapAccess, Visitor, value::MapAccessDeserializer},
};

use super::NodeConfig;

/// The names up to 0.7.0, and the current ones.
const RENAMED: [(&str, &str); 4] = [
    ("dead_kept", "dead_member_ttl"),
    ("request_patience", "request_timeout"),
    ("stalled_fetch_patience", "fetch_stall_timeout"),
    ("upstreams", "origin_limits"),
];

/// Deserializes a [`NodeConfig`], for `#[serde(deserialize_with)]`.
///
/// # Errors
/// A setting is unknown or invalid.
pub fn saved_config<'de, D: Deserializer<'de>, T: From<NodeConfig>>(deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_map(Settings).map(T::from)
}

struct Settings;

impl<'de> Visitor<'de> for Settings {
    type Value = NodeConfig;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the settings of a node")
    }

    fn visit_map<A: MapAccess<'de>>(self, inner: A) -> Result<NodeConfig, A::Error> {
        let is_old = Cell::new(false);
        let mut config = NodeConfig::deserialize(MapAccessDeserializer::new(Renaming { inner, is_old: &is_old }))?;
        // Those releases wrote the default value for a setting that was not set.
        if is_old.get() {
            let unset = NodeConfig::default();
            config.validation_timeout.take_if(|timeout| *timeout == unset.validation_timeout_or_default());
            config.not_found_ttl.take_if(|ttl| *ttl == unset.not_found_ttl_or_default());
        }
        Ok(config)
    }
}

/// Wraps the deserializer of a table or of one of its keys. Keys are renamed while they are read, so that errors keep their line numbers.
struct Renaming<'a, T> {
    inner: T,
    is_old: &'a Cell<bool>,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Renaming<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, inner: K) -> Result<Option<K::Value>, A::Error> {
        self.inner.next_key_seed(Renaming { inner, is_old: self.is_old })
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.inner.next_value_seed(seed)
    }
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for Renaming<'_, K> {
    type Value = K::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<K::Value, D::Error> {
        let name = String::deserialize(deserializer)?;
        let renamed = RENAMED.into_iter().find(|(old, _)| *old == name);
        self.is_old.update(|is_old| is_old || renamed.is_some());
        self.inner.deserialize(renamed.map_or(name.as_str(), |(_, current)| current).into_deserializer())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn read(json: &str) -> serde_json::Result<NodeConfig> {
        saved_config(&mut serde_json::Deserializer::from_str(json))
    }

    #[test]
    fn a_default_value_meant_unset_beside_the_old_names() {
        let times = r#""validation_timeout": "3s", "not_found_ttl": "9s""#;
        let old = read(&format!(r#"{{"request_patience": "5s", {times}}}"#)).unwrap();
        let new = read(&format!(r#"{{"request_timeout": "5s", {times}}}"#)).unwrap();
        assert_eq!((old.validation_timeout, old.not_found_ttl), (None, Some(Duration::from_secs(9))));
        assert_eq!(new, NodeConfig { validation_timeout: Some(Duration::from_secs(3)), ..old });
        assert_eq!(new.request_timeout, Duration::from_secs(5));
        assert!(read(r#"{"patience": "5s"}"#).is_err());
    }
}
