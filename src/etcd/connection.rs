//! The interface to one etcd member. `client` implements it over the network, and the simulator has its own.
//!
//! A connection is given up at its first error; a caller that needs another opens one, to the next
//! endpoint. This is the whole failover: no connection outlives the member it leads to, nor that
//! member's contact with a leader (etcd reports the loss of it on request).

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;

/// Why an etcd request failed. Nothing was changed, except that a write without a response may have been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EtcdError {
    /// This endpoint does not respond. The node tries the next one.
    #[error("cannot reach etcd at {endpoint}: {why}; check that it is running and that the address is correct")]
    Unreachable {
        /// Its URL.
        endpoint: String,
        /// What happened.
        why: String,
    },
    /// The etcd cluster has no quorum. A retry helps once it has.
    #[error("etcd at {endpoint} has no leader: a majority of its members must be up and connected")]
    NoLeader {
        /// Its URL.
        endpoint: String,
    },
    /// Wrong name or password, or none where one is needed. A retry does not help.
    #[error("authentication with etcd at {endpoint} failed: {why}; check the user and the password")]
    Credentials {
        /// Its URL.
        endpoint: String,
        /// Etcd's message.
        why: String,
    },
    /// The user may not do this. A retry does not help.
    #[error("etcd at {endpoint} denied the request; give the user read and write permission below the prefix")]
    Permission {
        /// Its URL.
        endpoint: String,
    },
    /// Etcd's quota is used up. It refuses changes until an operator frees space.
    #[error("etcd at {endpoint} is full; compact and defragment it, then disarm its alarm (etcdctl alarm disarm)")]
    Full {
        /// Its URL.
        endpoint: String,
    },
    /// The requested history is gone; the current entries have to be listed.
    #[error("etcd at {endpoint} has compacted the history that this node needs")]
    Compacted {
        /// Its URL.
        endpoint: String,
    },
    /// The lease expired before this node could renew it.
    #[error("this node's etcd lease has expired")]
    LeaseLost,
    /// A live node registered under this name first.
    #[error("another live node, at {at}, is registered in etcd under this node's name; stop one of them")]
    NameInUse {
        /// Its address.
        at: std::net::SocketAddr,
    },
    /// A file for TLS cannot be used.
    #[error("cannot read {path}: {why}")]
    File {
        /// The file.
        path: PathBuf,
        /// The system's message.
        why: String,
    },
    /// Anything else.
    #[error("etcd at {endpoint} returned an error: {why}")]
    Other {
        /// Its URL.
        endpoint: String,
        /// Etcd's message.
        why: String,
    },
}

/// PEM files for TLS with etcd. By default, the system's CAs are trusted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdTls {
    /// The CAs that may sign etcd's certificate.
    pub authority: Option<PathBuf>,
    /// The node's certificate for etcd, and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// One name and its value; `None` if it was removed.
#[derive(Debug, Clone)]
pub struct Entry {
    pub name: Vec<u8>,
    pub value: Option<Vec<u8>>,
}

/// A part of a listing.
#[derive(Debug)]
pub struct Page {
    pub entries: Vec<Entry>,
    /// The revision of the listing.
    pub revision: i64,
    /// Where the next page begins.
    pub next: Option<Vec<u8>>,
}

/// Changes up to a revision.
#[derive(Debug)]
pub struct Events {
    pub entries: Vec<Entry>,
    pub revision: i64,
}

/// One write.
#[derive(Debug, Clone)]
pub enum Write {
    Put { name: String, value: String },
    Delete { name: String },
}

/// How a node reaches the members of an etcd cluster.
#[async_trait]
pub trait Connector: fmt::Debug + Send + Sync {
    /// Connects to the member at `endpoint`, as this user with this password.
    async fn connect(
        &self,
        endpoint: &str,
        user: Option<&(String, String)>,
        tls: &EtcdTls,
    ) -> Result<Arc<dyn Connection>, EtcdError>;
}

/// A connection to one etcd member. Every call has a timeout, and errors are worded for operators.
#[async_trait]
pub trait Connection: Send + Sync {
    /// Returns the identity of the cluster and its revision, which a majority of its members has to agree on. `prefix`
    /// is one that the user may read.
    async fn probe(&self, prefix: &str) -> Result<(u64, i64), EtcdError>;

    /// Returns the entries below `prefix`, from `from` on, as of `revision` (0: now).
    async fn page(&self, prefix: &str, from: Vec<u8>, revision: i64) -> Result<Page, EtcdError>;

    /// Applies the writes atomically. Returns their revision, unless they changed nothing.
    async fn write(&self, writes: &[Write]) -> Result<Option<i64>, EtcdError>;

    /// Watches everything below `prefix` from `revision` on. If the history is compacted, the first
    /// events report that.
    async fn watch(&self, prefix: &str, revision: i64) -> Result<Box<dyn Watch>, EtcdError>;

    /// Grants a new lease.
    async fn grant_lease(&self, ttl: Duration) -> Result<i64, EtcdError>;

    /// Renews a lease.
    async fn renew_lease(&self, lease: i64) -> Result<(), EtcdError>;

    /// Ends a lease, and removes its entries.
    async fn revoke_lease(&self, lease: i64) -> Result<(), EtcdError>;

    /// Returns the value of one entry.
    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>, EtcdError>;

    /// Writes an entry that is removed with the lease.
    async fn put_leased(&self, name: &str, value: String, lease: i64) -> Result<(), EtcdError>;
}

/// The changes below one prefix from a revision on.
#[async_trait]
pub trait Watch: Send {
    /// Returns the next changes. Cancel safe. Never ends by itself: an end is an error.
    async fn next(&mut self) -> Result<Events, EtcdError>;
}
