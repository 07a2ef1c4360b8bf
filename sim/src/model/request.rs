//! Requests to a cluster, and the intents that have to hold later.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::key::{Key, NodeName};
use serde::{Deserialize, Serialize};

/// The kinds of requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequestKind {
    /// Get the data.
    #[default]
    Get,
    /// Get the data, and read it slowly.
    GetSlowly,
    /// Get the data without its first bytes, and read it slowly.
    GetRest,
    /// Get a path inside the key, for which the provider answers 404 or 500.
    GetWrongPath,
    /// Get the data over HTTP/1.1.
    Http1,
    /// Get the data over HTTP/2.
    Http2,
    /// Get the data over HTTP/1.1, and then again on the condition that it has changed.
    HttpIfChanged,
    /// Get the data over HTTP/1.1, and demand the newest version that any client has got, or a newer one.
    HttpAtLeast,
    /// Get the data over HTTP/1.1, and demand what the upstream has at this moment. See also `data.max_age_ms`.
    HttpNewest,
    /// Get the data over HTTP/1.1, and demand the first change of it, which may still have to come.
    HttpAwaited,
    /// Say over HTTP/1.1 that the upstream has new data. The node answers at once, and updates the key then.
    HttpPush,
    /// Get the data over HTTP/1.1, and read it slowly for a while, but not slower than a node allows.
    HttpSteady,
    /// Get the data over HTTP/1.1, and read nothing for a long time.
    HttpStalled,
    /// Get the data over HTTP/1.1, and go away after a moment, whether it is there or not.
    HttpGivenUp,
    /// Request more new keys over HTTP/1.1 than one client may, and the last one after the time that the node has named.
    HttpHeeding,
    /// Ask over HTTP/1.1 whether the node is ready.
    HttpReady,
    /// Send a body that breaks off, is damaged or stands still, over HTTP/1.1.
    HttpBroken,
    /// Send something that must not be done twice, and get the data in return.
    Once,
    /// Have a node that holds the key answer a message, which must not be handled twice.
    Message,
    /// Have the actor of the key count.
    Actor,
    /// Bring every replica up to date.
    Update,
    /// Keep the key always, on `pin_replicas` nodes or on the usual number.
    Pin,
    /// Keep the key like any other again.
    Unpin,
    /// Drop the key everywhere.
    Forget,
}

impl RequestKind {
    /// Whether it asks for data and reads it.
    #[must_use]
    pub fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::GetSlowly | Self::GetRest | Self::Http1 | Self::Http2 | Self::HttpSteady)
    }

    /// Whether it gets data through the HTTP interface.
    #[must_use]
    pub fn is_over_http(self) -> bool {
        matches!(
            self,
            Self::Http1
                | Self::Http2
                | Self::HttpIfChanged
                | Self::HttpAtLeast
                | Self::HttpNewest
                | Self::HttpAwaited
                | Self::HttpSteady
                | Self::HttpStalled
                | Self::HttpGivenUp
                | Self::HttpHeeding
        )
    }

    /// Whether it changes what nodes have.
    #[must_use]
    pub fn is_change(self) -> bool {
        self.is_update() || self.is_intent()
    }

    /// Whether nodes may ask the upstream for it, though they have the key.
    #[must_use]
    pub fn is_update(self) -> bool {
        matches!(self, Self::Update | Self::HttpPush | Self::HttpAtLeast | Self::HttpNewest | Self::HttpAwaited)
    }

    /// Whether the program of a node answers it.
    #[must_use]
    pub fn is_to_program(self) -> bool {
        matches!(self, Self::Message | Self::Actor)
    }

    /// Whether it is an intent about a key.
    #[must_use]
    pub fn is_intent(self) -> bool {
        matches!(self, Self::Pin | Self::Unpin | Self::Forget)
    }
}

/// Whether an intent about `named`, which may end with a star, is about `key`.
#[must_use]
pub fn covers(named: &Key, key: &Key) -> bool {
    named.as_str().strip_suffix('*').map_or(named == key, |start| key.as_str().starts_with(start))
}

/// What a table by prefixes sets for `key`: the longest prefix counts.
#[must_use]
pub fn of_prefix<'t, T>(table: &'t BTreeMap<String, T>, key: &Key) -> Option<&'t T> {
    table.iter().rfind(|(prefix, _)| key.as_str().starts_with(prefix.as_str())).map(|(_, value)| value)
}

/// An intent of a client.
#[derive(Debug, Clone)]
pub struct Intended {
    /// Its number among all requests.
    pub id: u64,
    /// The key.
    pub key: Key,
    /// The intent.
    pub kind: RequestKind,
    /// When it was sent.
    pub began: Duration,
    /// When it was acknowledged, and the nodes on whose disks it was then: none if it was refused.
    /// `None` if the node died.
    pub ended: Option<(Duration, Vec<NodeName>)>,
}
