//! Coordination through etcd: a second pair of membership and registry actors, with the same
//! messages and snapshots.
//!
//! ```text
//!   members.rs   lease + watch of nodes/      --> roster --> View         (instead of gossip),
//!                by the session in registration.rs
//!   registry.rs  watch of registry/ --> claims --> index                  (instead of ledgers and feeds)
//!                own claims --> claims --> transactions
//!   pins.rs      the catalog's pins --> pins/, for other programs to read
//! ```
//!
//! Everything that uses these two is the same code in both modes, and data and calls between nodes
//! go over QUIC in both. No request waits for etcd while it is served: etcd is read by watching,
//! and written in batches, so a node serves from its last view while etcd is away. Meanwhile
//! operations that need etcd (to fetch a new key, to give one up) are refused with the reason.
//!
//! All of it goes through [`connection`], below which the simulator has an etcd of its own; other
//! tests use a real one.

mod claims;
#[cfg(feature = "etcd")]
mod client;
mod config;
#[doc(hidden)]
pub mod connection;
mod intents;
mod layout;
pub(crate) mod members;
mod pins;
mod registration;
pub(crate) mod registry;
mod session;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};

pub use self::{
    config::EtcdConfig,
    connection::{EtcdError, EtcdTls},
    pins::recorded_pins,
};
use self::{connection::Connection, layout::Layout};
use crate::key::Key;

/// Pause before the next attempt to connect.
const RETRY: Duration = Duration::from_millis(500);

/// Checks that at least one endpoint works with these settings, so that startup fails with a clear reason.
pub(crate) async fn check(config: &EtcdConfig) -> Result<(), EtcdError> {
    open(config, 0).await.map(drop)
}

/// A connection with the identity and the revision of its etcd cluster.
type Opened = (Arc<dyn Connection>, u64, i64);

/// Connects to any working endpoint, beginning with the `attempt`-th, counted cyclically. The next ones follow after a
/// moment each, because a member that hangs would otherwise outlast a write's timeout. Returns the first error.
async fn open(config: &EtcdConfig, attempt: usize) -> Result<Opened, EtcdError> {
    let count = config.endpoints.len();
    let mut attempts = FuturesUnordered::new();
    for (turn, endpoint) in (0..).zip(config.endpoints.iter().cycle().skip(attempt % count).take(count)) {
        attempts.push(async move {
            tokio::time::sleep(RETRY * turn).await;
            open_endpoint(config, endpoint).await
        });
    }
    let mut errors = Vec::new();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(opened) => return Ok(opened),
            Err(error) => errors.push(error),
        }
    }
    Err(errors.swap_remove(0))
}

async fn open_endpoint(config: &EtcdConfig, endpoint: &str) -> Result<Opened, EtcdError> {
    let connection = config.connector.connect(endpoint, config.user.as_ref(), &config.tls).await?;
    let (cluster, revision) = connection.probe(&Layout::new(&config.prefix).members()).await?;
    Ok((connection, cluster, revision))
}

/// Returns the keys that any node has registered, in order, including nodes of the ancestor. Reads page by page.
///
/// # Errors
/// See [`EtcdError`]; a retry starts from the beginning.
pub async fn registered_keys(config: &EtcdConfig) -> Result<Vec<Key>, EtcdError> {
    let (connection, ..) = open(config, 0).await?;
    let layout = Layout::new(&config.prefix);
    let mut keys = BTreeSet::new();
    let take = |entries: Vec<connection::Entry>| {
        keys.extend(entries.iter().filter_map(|entry| match layout.place(&entry.name) {
            Some(layout::Place::Holder { key, .. }) => Some(key),
            _ => None,
        }));
        std::future::ready(())
    };
    list(&*connection, &layout.data(), 0, take).await?;
    Ok(keys.into_iter().collect())
}

/// Lists all entries below `prefix` page by page, and returns the revision of the listing.
async fn list<F: Future<Output = ()>>(
    connection: &dyn Connection,
    prefix: &str,
    mut revision: i64,
    mut take: impl FnMut(Vec<connection::Entry>) -> F,
) -> Result<i64, EtcdError> {
    let mut from = Some(prefix.as_bytes().to_vec());
    while let Some(start) = from {
        let page = connection.page(prefix, start, revision).await?;
        revision = page.revision;
        from = page.next;
        take(page.entries).await;
    }
    Ok(revision)
}
