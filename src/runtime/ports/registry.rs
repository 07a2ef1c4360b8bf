//! Requests to the registry, whether it keeps ledgers or follows etcd.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use crate::{
    core::{
        events::Why,
        registry::{ClaimState, IndexWriter, Versions},
    },
    key::{Key, NodeName},
    runtime::mailbox::{Gone, Mailbox},
};

pub(crate) enum Request {
    /// Claim a key. The reply tells whether `Fetching`, which is an intent, may go ahead.
    Claim { key: Key, state: ClaimState, why: Why, reply: Option<ClaimReply> },
    /// Withdraw the claim of a key. The reply is dropped if that cannot be published now.
    Release { key: Key, why: Why, reply: Option<oneshot::Sender<()>> },
    /// No update runs, of this key or of any: withdraw claims of `Fetching`.
    WithdrawFetching(Option<Key>),
    /// The scan of the local data found these keys in these states.
    Found { keys: Vec<(Key, ClaimState)>, reply: oneshot::Sender<()> },
    /// The scan has ended.
    ScanEnded,
    /// Asks for the known versions of a key that is copied from one of these peers, if there are any.
    Versions { key: Key, peers: Vec<NodeName>, reply: oneshot::Sender<Versions> },
    /// A new view was published.
    MembersChanged,
    /// Asks for known keys in order.
    Keys { which: Which, after: Option<Key>, prefix: String, limit: usize, reply: oneshot::Sender<Vec<Key>> },
    /// Asks for the counts of `status` and `members`.
    Summarize(oneshot::Sender<Summary>),
}

/// Which keys a walk visits.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Which {
    All,
    /// Those that some node is fetching, could not fetch, or has in an old version.
    Unready,
}

impl Which {
    /// Returns the first `limit` such keys with `prefix` after `after`, in order.
    pub(crate) fn of(self, index: &IndexWriter, after: Option<&Key>, prefix: &str, limit: usize) -> Vec<Key> {
        match self {
            Self::All => index.keys_after(after, prefix, limit),
            Self::Unready => index.unready_after(after, prefix, limit),
        }
    }
}

/// Whether a claim counts.
pub(crate) type ClaimReply = oneshot::Sender<Result<(), NotRecorded>>;

/// A claim could not be published, so the work must not start. A retry may help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotRecorded(pub(crate) String);

/// Returns counts over all ledgers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summary {
    /// Ready keys by node.
    pub(crate) ready: BTreeMap<NodeName, usize>,
    /// Claims of `Fetching` of all live nodes.
    pub(crate) fetching: usize,
    /// Keys of which a live node has an older version than another one.
    pub(crate) stale: usize,
    /// Whether every ledger of a live member is known up to its gossiped mark.
    pub(crate) caught_up: bool,
    /// Ledger changes that live members have announced but that have not arrived yet.
    pub(crate) lag: u64,
    /// Whether all claims of this node are published.
    pub(crate) published: bool,
    /// Ledger replicas that failed their digest check and were pulled again.
    pub(crate) mismatches: u64,
}

impl Mailbox<Request> {
    /// Claims `key`, and returns when the claim counts. The inner result tells whether `Fetching`,
    /// which is an intent, may go ahead; other claims always do.
    pub(crate) async fn claim(&self, key: Key, state: ClaimState, why: Why) -> Result<Result<(), NotRecorded>, Gone> {
        self.ask(|reply| Request::Claim { key, state, why, reply: Some(reply) }).await
    }

    /// Claims `key` without waiting.
    pub(crate) fn note_claim(&self, key: Key, state: ClaimState, why: Why) {
        let _ = self.send(Request::Claim { key, state, why, reply: None });
    }

    /// Withdraws the claim of `key`, and returns when that is effective.
    ///
    /// # Errors
    /// It cannot be published now; the claim stands.
    pub(crate) async fn release(&self, key: Key, why: Why) -> Result<(), Gone> {
        self.ask(|reply| Request::Release { key, why, reply: Some(reply) }).await
    }

    /// Withdraws the claim on `key` without waiting.
    pub(crate) fn note_release(&self, key: Key, why: Why) {
        let _ = self.send(Request::Release { key, why, reply: None });
    }

    /// Withdraws all `Fetching` claims.
    pub(crate) fn withdraw_fetching(&self) {
        let _ = self.send(Request::WithdrawFetching(None));
    }

    /// Withdraws the `Fetching` claim on `key`, including one that is still in the mailbox.
    pub(crate) fn withdraw_fetching_of(&self, key: Key) {
        let _ = self.send(Request::WithdrawFetching(Some(key)));
    }

    /// Reports that the scan of the local data found these keys, and returns when they are claimed.
    pub(crate) async fn found(&self, keys: Vec<(Key, ClaimState)>) -> Result<(), Gone> {
        self.ask(|reply| Request::Found { keys, reply }).await
    }

    /// Returns the known versions of `key`, for a copy from `peers` or a fetch.
    pub(crate) async fn versions(&self, key: Key, peers: Vec<NodeName>) -> Result<Versions, Gone> {
        self.ask(|reply| Request::Versions { key, peers, reply }).await
    }

    /// Reports that the scan of the local data has ended.
    pub(crate) fn scan_ended(&self) {
        let _ = self.send(Request::ScanEnded);
    }

    /// Reports that a new view was published.
    pub(crate) fn members_changed(&self) {
        let _ = self.send(Request::MembersChanged);
    }

    /// Returns the first `limit` selected keys with `prefix` after `after`, in order.
    pub(crate) async fn keys(
        &self,
        which: Which,
        after: Option<Key>,
        prefix: &str,
        limit: usize,
    ) -> Result<Vec<Key>, Gone> {
        self.ask(|reply| Request::Keys { which, after, prefix: prefix.to_owned(), limit, reply }).await
    }

    /// Counts over all ledgers.
    pub(crate) async fn summarize(&self) -> Result<Summary, Gone> {
        self.ask(Request::Summarize).await
    }
}
