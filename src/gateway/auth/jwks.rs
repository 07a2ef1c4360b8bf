//! Keeps an issuer's key set current.
//!
//! The set is fetched at intervals, so that withdrawn keys stop working, and when a token suggests a rotation, so that
//! new keys work at once. Any client can send such a token, so those fetches are rate limited. A failed fetch keeps the
//! last good keys, but an empty set is a valid answer and replaces them.

use std::{
    fmt, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::jwt::KeySet;
use crate::{
    runtime::access_files::FileProblems,
    util::{rate_limiter::Gcra, single_flight::SingleFlight},
};

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The shortest time between two fetches that tokens cause, and the delay after a failed refresh.
const REFETCH_INTERVAL: Duration = Duration::from_secs(10);

/// Fetches an issuer's public keys, usually from its `jwks_uri`. The `Debug` text names the source in the log.
#[async_trait]
pub trait JwksSource: fmt::Debug + Send + Sync + 'static {
    /// Returns the JWKS document. The implementation limits its size; the gateway cancels the call after 5 seconds.
    ///
    /// # Errors
    /// The document is unavailable. The gateway logs the error, keeps the keys that it has, and retries later.
    async fn fetch(&self) -> io::Result<String>;
}

/// The last good key set of a [`JwksSource`].
#[derive(Debug)]
pub(super) struct RemoteKeys {
    source: Box<dyn JwksSource>,
    pub(super) current: ArcSwap<KeySet>,
    /// Serializes fetches, so that an older set never replaces a newer one. The result says whether keys were stored.
    fetches: SingleFlight<(), bool>,
    rate: Mutex<Gcra<Instant>>,
    /// Why the last fetch has failed, if it has.
    pub(super) problems: Arc<FileProblems>,
}

impl RemoteKeys {
    pub(super) fn new(source: impl JwksSource) -> Self {
        Self {
            source: Box::new(source),
            current: ArcSwap::default(),
            fetches: SingleFlight::default(),
            rate: Mutex::default(),
            problems: Arc::new(FileProblems::new(Vec::new())),
        }
    }

    /// Fetches the set now, and then at intervals. Never returns.
    pub(super) async fn follow(&self) {
        loop {
            let stored = self.fetches.join_running(&(), self.fetch()).await;
            sleep(if stored { REFRESH_INTERVAL } else { REFETCH_INTERVAL }).await;
        }
    }

    /// Waits for the running fetch, or starts one if the rate limit allows it.
    pub(super) async fn refetch(self: Arc<Self>) {
        // In a task, so that a client that disconnects cannot spend the rate limit on a cancelled fetch.
        let task = tokio::spawn(async move {
            self.fetches.join_running(&(), async { self.try_acquire() && self.fetch().await }).await
        });
        let _ = task.await;
    }

    fn try_acquire(&self) -> bool {
        let mut rate = self.rate.lock().expect("no panic under this lock");
        let now = Instant::now();
        let is_allowed = rate.delay(now).is_zero();
        if is_allowed {
            rate.acquire(REFETCH_INTERVAL, now);
        }
        is_allowed
    }

    async fn fetch(&self) -> bool {
        let stored = self.download().await.map(|keys| self.current.store(Arc::new(keys)));
        match &stored {
            Ok(()) => debug!(source = ?self.source, "fetched the JWT keys"),
            Err(error) => warn!(source = ?self.source, %error, "cannot fetch the JWT keys; keeping the previous ones"),
        }
        let problem = stored.as_ref().err().map(|error| format!("cannot fetch the JWT keys: {error}"));
        self.problems.publish(Vec::from_iter(problem).into());
        // An empty set is fetched again soon.
        stored.is_ok() && !self.current.load().is_empty()
    }

    async fn download(&self) -> io::Result<KeySet> {
        let timed_out = |_| io::Error::other(format!("timed out after {FETCH_TIMEOUT:?}"));
        let text = timeout(FETCH_TIMEOUT, self.source.fetch()).await.map_err(timed_out)??;
        KeySet::parse(&text).map_err(|error| io::Error::other(format!("not a JWKS document: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;

    use super::*;

    const GOOD: &str = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"AA"}]}"#;

    /// Returns these documents in order, and then hangs.
    #[derive(Debug)]
    struct Script(&'static [&'static str], Arc<AtomicUsize>);

    #[async_trait]
    impl JwksSource for Script {
        async fn fetch(&self) -> io::Result<String> {
            let Some(text) = self.0.get(self.1.fetch_add(1, Ordering::SeqCst)) else {
                return std::future::pending().await;
            };
            sleep(Duration::from_millis(50)).await;
            Ok((*text).to_owned())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refetches_are_shared_and_rate_limited_and_failures_keep_the_keys() {
        let count = Arc::new(AtomicUsize::new(0));
        let keys = Arc::new(RemoteKeys::new(Script(&[GOOD, "<html>", "{}"], count.clone())));
        for round in 1..=4 {
            let request = || async {
                keys.clone().refetch().await;
                assert!(!keys.current.load().is_empty(), "round {round}");
            };
            join_all((0..20).map(|_| request())).await;
            request().await;
            assert_eq!(count.load(Ordering::SeqCst), round);
            sleep(REFETCH_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_set_withdraws_all_keys() {
        let keys = RemoteKeys::new(Script(&[GOOD, "<html>", r#"{"keys":[]}"#], Arc::default()));
        for (has_keys, problems) in [(true, 0), (true, 1), (false, 0)] {
            keys.fetch().await;
            assert_eq!((!keys.current.load().is_empty(), keys.problems.load().len()), (has_keys, problems));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_set_is_refreshed_at_intervals_and_sooner_after_a_failure() {
        let count = Arc::new(AtomicUsize::new(0));
        let keys = RemoteKeys::new(Script(&["", GOOD, GOOD], count.clone()));
        timeout(REFRESH_INTERVAL + 2 * REFETCH_INTERVAL, keys.follow()).await.unwrap_err();
        assert_eq!(count.load(Ordering::SeqCst), 3);
    }
}
