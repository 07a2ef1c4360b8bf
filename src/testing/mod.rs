//! Tests for a [`Provider`] of your own: whether it keeps every rule that nodes rely on.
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
//!     .volatile() // Only for data that ends with its process.
//!     .await;
//! # }
//! ```
//!
//! The closure opens the provider on a folder, as at the start of a node. The suite opens it often: on empty folders, and on
//! copies of folders as a killed process leaves them. The first rule that does not hold ends the suite with a panic that names
//! the [`Rule`], what was expected, and what happened.
//!
//! The suite does not cut the power: what the provider has written counts as written, synced or not. The simulator does that
//! (`Simulation` in the crate `datad-sim`), and runs the provider in a cluster with faults.

mod checks;
mod crash;
mod opened;
pub(crate) mod peers;
mod rules;
mod suite;

use std::{fmt, future::IntoFuture, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::Request;

pub use self::{
    rules::{BrokenRule, Rule},
    suite::ProviderSuite,
};
use crate::{
    key::Key,
    provider::{Body, Provider, empty},
};

/// How long one call may take, unless the test says otherwise.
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
        patience: TIMEOUT,
    }
}

impl ProviderSuite {
    /// Keys that the origin has; by default `a` and `a/b`.
    ///
    /// # Panics
    /// There is none, or one is not a [`Key`].
    pub fn keys<K: AsRef<str>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.keys = keys.into_iter().map(|name| key(name.as_ref())).collect();
        assert!(!self.keys.is_empty(), "the suite needs a key that the origin has");
        self
    }

    /// A key that the origin lacks. Without one, the suite does not check what becomes of such keys.
    ///
    /// # Panics
    /// It is not a [`Key`].
    pub fn missing(mut self, name: &str) -> Self {
        self.missing = Some(key(name));
        self
    }

    /// The request that reads a key; by default a GET of the key as a path.
    pub fn request(mut self, request: impl Fn(&Key) -> Request<Body> + Send + Sync + 'static) -> Self {
        self.ask = Box::new(request);
        self
    }

    /// Whether these are the right bytes for the key. Without it, all answers for a key have to be the same.
    pub fn judge(mut self, judge: impl Fn(&Key, &Bytes) -> bool + Send + Sync + 'static) -> Self {
        self.judge = Some(Box::new(judge));
        self
    }

    /// The provider keeps its keys in memory only, so they need not survive a crash.
    pub fn volatile(mut self) -> Self {
        self.is_volatile = true;
        self
    }

    /// How long one call of the provider may take; by default 30 seconds.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// The same as awaiting the suite, without a panic.
    ///
    /// # Errors
    /// The first rule that does not hold.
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

/// The path of a request for `key`.
fn path_of(key: &Key) -> String {
    let encoded = |part| percent_encoding::utf8_percent_encode(part, percent_encoding::NON_ALPHANUMERIC).to_string();
    key.components().map(|part| format!("/{}", encoded(part))).collect()
}
