//! The requests to origins that relays share, and the capabilities that origins have advertised.

use std::{sync::Mutex, time::Duration};

use tokio::time::Instant;

use crate::{
    key::Key,
    provider::{Scope, UpdateError},
    providers::git::{
        mirror::activity::lock,
        protocol::{
            capabilities::{Capabilities, Protocol},
            references::References,
        },
    },
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

/// How many repositories' capabilities are cached, and for how long.
const CAPABILITIES_MAX: usize = 4_096;
const CAPABILITIES_TTL: Duration = Duration::from_secs(60);

/// `None` unless the origin is a smart HTTP server.
pub(super) type Advertised = Option<Capabilities>;

/// What the relays of one node share.
pub(crate) struct Relays {
    capabilities: Mutex<TtlMap<(Key, Protocol), Advertised, Instant>>,
    pub(super) handshakes: SingleFlight<(Key, Protocol), Result<Advertised, UpdateError>>,
    pub(super) listings: SingleFlight<(Key, Scope), Result<References, UpdateError>>,
}

impl Default for Relays {
    fn default() -> Self {
        let (handshakes, listings) = Default::default();
        Self { capabilities: TtlMap::new(CAPABILITIES_MAX).into(), handshakes, listings }
    }
}

impl Relays {
    pub(super) fn cached(&self, key: &Key, protocol: Protocol) -> Option<Advertised> {
        lock(&self.capabilities).get(&(key.clone(), protocol), Instant::now()).cloned()
    }

    pub(super) fn cache(&self, key: &Key, protocol: Protocol, advertised: Advertised) {
        lock(&self.capabilities).insert((key.clone(), protocol), advertised, Instant::now(), CAPABILITIES_TTL);
    }
}
