//! Support for tests: a [`Cluster`] in one process, a [`DurableTest`] with its own clock, and a conformance suite for your own [`Provider`].
//!
//! ```
//! use datad_gossip::{key::Key, providers::Memory, testing::provider_suite};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! // In an app this is the body of a `#[tokio::test]`.
//! provider_suite(|_folder| async { Memory::new(|key: Key| async move { Ok(format!("value of {key}").into()) }) })
//!     .keys(["a", "a/b"])
//!     .judge(|key, bytes| bytes == format!("value of {key}").as_bytes())
//!     .volatile() // Only for providers that do not persist data.
//!     .await;
//! # }
//! ```
//!
//! The closure opens the provider on a folder, as a starting node does. The suite calls it many times, on empty folders
//! and on crash snapshots. It panics at the first violation, with the [`Rule`], the expected result and the actual one.
//! A wrapper of `Git`, `Files` or `Mirror` that lacks [`Provider::inner`] fails it.
//!
//! The suite does not simulate power loss: unsynced writes survive. For that, and for cluster faults, use `Simulation`
//! in the `datad-sim` crate.

mod checks;
mod cluster;
mod crash;
mod durable;
mod message_store;
mod opened;
pub(crate) mod peers;
mod rules;
mod store;
mod suite;

use std::{fmt, future::IntoFuture, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::Request;

pub use self::store::store_suite;
pub use self::{
    cluster::Cluster,
    durable::{DeliveryFailure, DurableTest},
    rules::{BrokenRule, Rule},
    suite::ProviderSuite,
};
use crate::{
    key::Key,
    provider::{Body, Provider, empty},
};

/// The default timeout for one provider call.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Checks every [`Rule`] for the provider that `open` returns; see the [module](self). Await the result.
pub fn provider_suite<O, F, P>(open: O) -> ProviderSuite
where
    O: Fn(PathBuf) -> F + Send + Sync + 'static,
    F: Future<Output = P> + Send + 'static,
    P: Provider,
{
    let make = move |folder| open(folder).map(|provider| Arc::new(provider) as Arc<dyn Provider>).boxed();
    ProviderSuite {
        make: Box::new(make),
        keys: ["a", "a/b"].map(key).to_vec(),
        missing: None,
        ask: Box::new(|key| Request::get(path_of(key)).body(empty()).expect("a key is a path")),
        judge: None,
        first: Default::default(),
        is_volatile: false,
        timeout: TIMEOUT,
    }
}

impl ProviderSuite {
    /// Sets the keys that exist at the origin. The default is `a` and `a/b`.
    ///
    /// # Panics
    /// If the list is empty or contains an invalid [`Key`].
    pub fn keys<K: AsRef<str>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.keys = keys.into_iter().map(|name| key(name.as_ref())).collect();
        assert!(!self.keys.is_empty(), "the suite needs a key that the origin has");
        self
    }

    /// Sets a key that does not exist at the origin. Without one, the checks for missing keys are skipped.
    ///
    /// # Panics
    /// If `name` is not a valid [`Key`].
    pub fn missing(mut self, name: &str) -> Self {
        self.missing = Some(key(name));
        self
    }

    /// Sets the request that reads a key. The default is a GET with the key as its path.
    pub fn request(mut self, request: impl Fn(&Key) -> Request<Body> + Send + Sync + 'static) -> Self {
        self.ask = Box::new(request);
        self
    }

    /// Sets the check for response bodies. By default, all responses for a key must be equal.
    pub fn judge(mut self, judge: impl Fn(&Key, &Bytes) -> bool + Send + Sync + 'static) -> Self {
        self.judge = Some(Box::new(judge));
        self
    }

    /// Skips the crash checks, for providers that keep data only in memory.
    pub fn volatile(mut self) -> Self {
        self.is_volatile = true;
        self
    }

    /// Sets the timeout for one provider call. The default is 30 seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Runs the suite, and returns a violation instead of panicking.
    ///
    /// # Errors
    /// The first violated rule.
    pub async fn check(self) -> Result<(), BrokenRule> {
        checks::check(&self).await
    }
}

impl IntoFuture for ProviderSuite {
    type Output = ();
    type IntoFuture = BoxFuture<'static, ()>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            if let Err(broken) = self.check().await {
                panic!("{broken}");
            }
        }
        .boxed()
    }
}

impl fmt::Debug for ProviderSuite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProviderSuite").field("keys", &self.keys).finish_non_exhaustive()
    }
}

fn key(name: &str) -> Key {
    Key::new(name).unwrap_or_else(|error| panic!("{name:?}: {error}"))
}

/// Returns the request path for `key`.
fn path_of(key: &Key) -> String {
    let encoded = |part| percent_encoding::utf8_percent_encode(part, percent_encoding::NON_ALPHANUMERIC).to_string();
    key.components().map(|part| format!("/{}", encoded(part))).collect()
}
