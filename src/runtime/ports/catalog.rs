//! Requests to the catalog.

use tokio::sync::oneshot;

use crate::{
    core::catalog::{HlcTimestamp, Intent, IntentError, Page, Pin, Record, Stamp},
    key::{Key, NodeName},
    runtime::mailbox::{Gone, Mailbox},
};

pub(crate) enum Request {
    /// Stamp an intent for each key and, unless this node is an observer, record them.
    Write {
        keys: Vec<Key>,
        intent: Intent,
        after: HlcTimestamp,
        reply: oneshot::Sender<Result<Vec<Record>, IntentError>>,
    },
    /// Record intents of peers.
    Take { records: Vec<Record>, reply: oneshot::Sender<Result<Option<HlcTimestamp>, String>> },
    /// Asks for this node's records of the keys after `after`.
    PageAfter { after: Option<Key>, reply: oneshot::Sender<Page> },
    /// Digests of the others' catalogs arrived by gossip.
    DigestsSeen(Vec<(NodeName, u64)>),
    /// Asks whether a forget of this key is pending, and which.
    PendingOf { key: Key, reply: oneshot::Sender<Option<Stamp>> },
    /// The copy older than `stamp` is gone.
    Executed { key: Key, stamp: Stamp, reply: oneshot::Sender<()> },
    /// Asks for the last forget of this key.
    ForgetOf { key: Key, reply: oneshot::Sender<Option<Record>> },
    /// The journal has vanished from the disk: write it again.
    Rewrite,
    /// Returns all pins, in order.
    Pins(oneshot::Sender<Vec<Pin>>),
}

impl Mailbox<Request> {
    /// Schedules a rewrite of the journal from memory.
    pub(crate) fn rewrite(&self) {
        let _ = self.send(Request::Rewrite);
    }

    /// Stamps an intent for each key with a time later than `after`, and returns when they are durable here.
    pub(crate) async fn write(
        &self,
        keys: Vec<Key>,
        intent: Intent,
        after: HlcTimestamp,
    ) -> Result<Result<Vec<Record>, IntentError>, Gone> {
        self.ask(|reply| Request::Write { keys, intent, after, reply }).await
    }

    /// Records intents of peers, and returns when they are durable here, with the time of a later
    /// intent that is known here for the same keys, if any.
    pub(crate) async fn take(&self, records: Vec<Record>) -> Result<Result<Option<HlcTimestamp>, String>, Gone> {
        self.ask(|reply| Request::Take { records, reply }).await
    }

    /// Returns one page of records for the keys after `after`.
    pub(crate) async fn page_after(&self, after: Option<Key>) -> Result<Page, Gone> {
        self.ask(|reply| Request::PageAfter { after, reply }).await
    }

    /// Reports the digests of the others' catalogs from gossip.
    pub(crate) fn digests_seen(&self, digests: Vec<(NodeName, u64)>) {
        let _ = self.send(Request::DigestsSeen(digests));
    }

    /// Returns the forget that this node has yet to apply to `key`, if any.
    pub(crate) async fn pending_of(&self, key: Key) -> Result<Option<Stamp>, Gone> {
        self.ask(|reply| Request::PendingOf { key, reply }).await
    }

    /// Reports that the copy older than `stamp` is gone, and returns when that is recorded.
    pub(crate) async fn executed(&self, key: Key, stamp: Stamp) -> Result<(), Gone> {
        self.ask(|reply| Request::Executed { key, stamp, reply }).await
    }

    /// Returns the latest forget of `key`, if any.
    pub(crate) async fn forget_of(&self, key: Key) -> Result<Option<Record>, Gone> {
        self.ask(|reply| Request::ForgetOf { key, reply }).await
    }

    /// Returns all pins in order.
    pub(crate) async fn pins(&self) -> Result<Vec<Pin>, Gone> {
        self.ask(Request::Pins).await
    }
}
