//! Keeps a request's [clock](SilenceClock) from running out while an upstream tier is [working](Progress) on it.

use std::{
    convert::Infallible,
    future::pending,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use http::{HeaderMap, Response};
use tokio::time::{Instant, sleep};
use url::Url;

use super::error::host;
use crate::{
    provider::{
        Body, UpdateError,
        silence::SilenceClock,
        tier::{Progress, is_marked},
    },
    util::ttl_map::TtlMap,
};

/// The first query has 5 s for its answer before the request fails.
const FIRST_QUERY: Duration = Duration::from_secs(15);
/// The request fails this much later than at the upstream.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
const HOSTS_MAX: usize = 1_024;
const HOST_TTL: Duration = Duration::from_secs(24 * 3_600);

/// The hosts that have responded as real origins do, so that they get no queries.
#[derive(Debug)]
pub(crate) struct PlainHosts(Mutex<TtlMap<String, (), Instant>>);

impl Default for PlainHosts {
    fn default() -> Self {
        Self(Mutex::new(TtlMap::new(HOSTS_MAX)))
    }
}

impl PlainHosts {
    pub(super) fn note_response(&self, url: &Url, response: &Response<Body>) {
        if is_marked(response.headers()) {
            self.hosts().remove(&host(url).to_owned());
        // An error may come from a proxy in front of a tier.
        } else if response.status().is_success() || response.status().is_redirection() {
            self.hosts().insert(host(url).to_owned(), (), Instant::now(), HOST_TTL);
        }
    }

    /// Sends a `query` from time to time, and corrects `clock` by the answers. Run it beside the request for `url`.
    pub(super) async fn follow_progress<F>(&self, url: &Url, clock: &SilenceClock, query: impl Fn() -> F) -> Infallible
    where
        F: Future<Output = Result<HeaderMap, UpdateError>>,
    {
        let began = Instant::now();
        clock.reaches(FIRST_QUERY).await;
        while !self.contains(url) {
            let answer = query().await;
            match answer.as_ref().ok().and_then(Progress::of) {
                Some(Progress::Working) => clock.note_silent_since(Instant::now()),
                Some(Progress::Failed) => {
                    clock.note_silent_since(began);
                    break;
                }
                None if answer.is_ok_and(|headers| !is_marked(&headers)) => break,
                None => {}
            }
            sleep(QUERY_INTERVAL).await;
        }
        pending().await
    }

    fn contains(&self, url: &Url) -> bool {
        self.hosts().get(&host(url).to_owned(), Instant::now()).is_some()
    }

    fn hosts(&self) -> MutexGuard<'_, TtlMap<String, (), Instant>> {
        self.0.lock().expect("no panic under this lock")
    }
}
