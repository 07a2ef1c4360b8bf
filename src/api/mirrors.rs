//! What a node mirrors.

use serde::{Deserialize, Serialize};

/// One entry of `GET /-/mirrors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Mirror {
    /// The first component of its paths. Empty for git, whose paths have no prefix.
    pub name: String,
    /// Its protocol, such as `git`, `npm` or `pypi`.
    pub kind: String,
    /// For git: the beginnings of repository URLs at the origins, each with the key prefix that replaces it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<(String, String)>,
    /// For `oci`: the origin's host, with its port if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<String>,
    /// For `npm`, `pypi` and `cargo`: the origin's host, and a hash of its URL, whose path may contain a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// The cluster's URL, if one is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_url: Option<String>,
    /// Whether some of its keys need a token. Omitted if none do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_login: bool,
    /// With `url`: the client configuration, as `setup` prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<String>,
}

impl Mirror {
    /// Creates an entry.
    #[must_use]
    pub fn new(name: &str, kind: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind: kind.to_owned(),
            replaces: Vec::new(),
            registry: None,
            origin: None,
            public_url: None,
            requires_login: false,
            settings: None,
        }
    }
}
