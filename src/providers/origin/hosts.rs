//! Remembers which hosts have responded as upstream tiers, so that real origins get no requests that only a tier understands.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use http::Response;
use tokio::{sync::Notify, time::Instant};
use url::Url;

use super::error::host;
use crate::{
    provider::{
        Body,
        tier::{HostKind, is_marked},
    },
    util::ttl_map::TtlMap,
};

const HOSTS_MAX: usize = 1_024;
const HOST_TTL: Duration = Duration::from_secs(24 * 3_600);

/// Whether each host is a tier, according to its latest response.
#[derive(Debug)]
pub(crate) struct KnownHosts {
    kinds: Mutex<TtlMap<String, HostKind, Instant>>,
    found_tier: Notify,
}

impl Default for KnownHosts {
    fn default() -> Self {
        Self { kinds: Mutex::new(TtlMap::new(HOSTS_MAX)), found_tier: Notify::new() }
    }
}

impl KnownHosts {
    pub(super) fn note_response(&self, url: &Url, response: &Response<Body>) {
        if is_marked(response.headers()) {
            self.kinds().insert(host(url).to_owned(), HostKind::Tier, Instant::now(), HOST_TTL);
            self.found_tier.notify_waiters();
        // An error may come from a proxy in front of a tier.
        } else if response.status().is_success() || response.status().is_redirection() {
            self.kinds().insert(host(url).to_owned(), HostKind::Plain, Instant::now(), HOST_TTL);
        }
    }

    pub(super) fn kind_of(&self, url: &Url) -> Option<HostKind> {
        self.kinds().get(&host(url).to_owned(), Instant::now()).copied()
    }

    /// Completes when the host of `url` is known to be a tier. Cancel safe.
    pub(super) async fn until_tier(&self, url: &Url) {
        loop {
            let found = self.found_tier.notified();
            if self.kind_of(url) == Some(HostKind::Tier) {
                return;
            }
            found.await;
        }
    }

    fn kinds(&self) -> MutexGuard<'_, TtlMap<String, HostKind, Instant>> {
        self.kinds.lock().expect("no panic under this lock")
    }
}
