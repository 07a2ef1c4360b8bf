//! The suite's configuration, and its guard against provider calls that hang or panic.

use std::{
    any::Any,
    collections::BTreeMap,
    panic::AssertUnwindSafe,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::Request;

use super::rules::{BrokenRule, Rule, expect};
use crate::{
    key::Key,
    provider::{Body, Provider},
};

type Make = Box<dyn Fn(PathBuf) -> BoxFuture<'static, Arc<dyn Provider>> + Send + Sync>;
type Ask = Box<dyn Fn(&Key) -> Request<Body> + Send + Sync>;
type Judge = Box<dyn Fn(&Key, &Bytes) -> bool + Send + Sync>;

/// A configurable test suite, created by [`provider_suite`](super::provider_suite). Await it to run it.
#[must_use = "await it"]
pub struct ProviderSuite {
    pub(super) make: Make,
    pub(super) keys: Vec<Key>,
    pub(super) missing: Option<Key>,
    pub(super) ask: Ask,
    pub(super) judge: Option<Judge>,
    /// The first body for each key. Without a judge, later ones must equal it.
    pub(super) first: Mutex<BTreeMap<Key, Bytes>>,
    pub(super) is_volatile: bool,
    pub(super) timeout: Duration,
}

impl ProviderSuite {
    /// Runs a provider call, and reports a timeout or panic as a violation.
    pub(super) async fn within<T>(&self, what: &str, call: impl Future<Output = T>) -> Result<T, BrokenRule> {
        match tokio::time::timeout(self.timeout, AssertUnwindSafe(call).catch_unwind()).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(panic)) => {
                Err(Rule::DoesNotPanic.broken(format!("{what} returns"), format!("a panic: {}", text_of(&*panic))))
            }
            Err(_) => Err(Rule::Ends.broken(format!("{what} ends within {:?}", self.timeout), "it did not".into())),
        }
    }

    /// Checks the bytes that were read for a key.
    pub(super) fn check_bytes(&self, key: &Key, bytes: &Bytes) -> Result<(), BrokenRule> {
        let seen = || format!("{} bytes: {:?}", bytes.len(), bytes.slice(..bytes.len().min(60)));
        match &self.judge {
            Some(judge) => {
                expect(judge(key, bytes), Rule::ServesItsData, || format!("the right bytes for {key}"), seen)
            }
            None => {
                let first = self
                    .first
                    .lock()
                    .expect("no panic under this lock")
                    .entry(key.clone())
                    .or_insert(bytes.clone())
                    .clone();
                expect(
                    first == bytes,
                    Rule::ServesItsData,
                    || format!("the same body as in the first response for {key}"),
                    seen,
                )
            }
        }
    }
}

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
