//! The data of the nodes of a run: their providers, and the truth about the data, independent of
//! the nodes.

pub mod builtin;
pub mod custom;
#[cfg(feature = "sources")]
pub mod files;
#[cfg(feature = "sources")]
pub mod git;
#[cfg(feature = "sources")]
pub(crate) mod mirror;
pub mod upstream;
pub(crate) mod web;

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use datad_gossip::{key::Key, provider::Provider};
use http::Request;

use self::upstream::Upstream;
use crate::{
    model::{Answer, Left},
    script::FaultKind,
};

/// The data of all machines of a run.
pub trait Data: Send {
    /// Keys that exist.
    fn keys(&self) -> Vec<Key>;

    /// The provider of a node that starts on this machine, with the content of the machine's disk.
    ///
    /// # Errors
    /// The disk is full or fails.
    fn provider(&mut self, machine: usize) -> io::Result<Arc<dyn Provider>>;

    /// What a client sends to get the value of a key; some use the HTTP interface.
    fn request(&self, key: &Key, over_http: bool) -> Request<Bytes> {
        let _ = over_http;
        Request::get(format!("/{key}")).body(Bytes::new()).expect("a valid request")
    }

    /// Returns a request that reads the newest data by naming a part of the key, if the provider checks parts.
    fn scoped_request(&self, key: &Key) -> Option<Request<Bytes>> {
        let _ = key;
        None
    }

    /// The name of what the upstream has now of the key, if this data has parts with names.
    fn newest_part(&self, key: &Key) -> Option<String> {
        let _ = key;
        None
    }

    /// The name of what the upstream has, or will have, after it has changed for the first time.
    fn first_change(&self, key: &Key) -> Option<String> {
        let _ = key;
        None
    }

    /// When the upstream changed for the first time.
    fn changed_since(&self, key: &Key) -> Option<Duration> {
        let _ = key;
        None
    }

    /// How often providers have acted on the request of this number, if they note that.
    fn times_done(&self, number: u64) -> Option<usize> {
        let _ = number;
        None
    }

    /// Whether the path of such a request is the key.
    fn is_named_by_paths(&self) -> bool {
        true
    }

    /// An answer to that, with the value in place of the body.
    fn read(&self, key: &Key, answer: Answer) -> Answer {
        let _ = key;
        answer
    }

    /// Whether the key is on this machine's disk, complete and durable, even if no node runs there.
    fn holds(&self, machine: usize, key: &Key) -> bool;

    /// Whether a node that starts finds the key on this machine's disk, damaged or not.
    fn finds(&self, machine: usize, key: &Key) -> bool {
        self.holds(machine, key)
    }

    /// Whether a fault has damaged the key on this machine's disk, and the data may still be so after an update.
    fn may_be_damaged(&self, machine: usize, key: &Key) -> bool {
        let _ = (machine, key);
        false
    }

    /// Whether the key ever had this value.
    fn was_published(&self, key: &Key, bytes: &Bytes) -> bool;

    /// Whether the key ever had a value that ends with these bytes and has `first` others before
    /// them.
    fn was_published_from(&self, key: &Key, first: usize, bytes: &Bytes) -> bool {
        let _ = (key, first, bytes);
        true
    }

    /// The upstream, if the simulator provides it.
    fn upstream(&self) -> Option<&Upstream> {
        None
    }

    /// The number of the version that the upstream has, if this data knows versions.
    fn version(&self, key: &Key) -> Option<usize> {
        let _ = key;
        None
    }

    /// The number of the version that has these bytes.
    fn version_in(&self, key: &Key, bytes: &Bytes) -> Option<usize> {
        let _ = (key, bytes);
        None
    }

    /// The number of the version on a machine's disk.
    fn version_at(&self, machine: usize, key: &Key) -> Option<usize> {
        let _ = (key, machine);
        None
    }

    /// Whether what a node holds is still there when its process has ended.
    fn is_durable(&self) -> bool {
        true
    }

    /// Bytes of the key's value, for reports.
    fn size(&self, key: &Key) -> u64 {
        let _ = key;
        0
    }

    /// Sets the space on a machine's disk or, with `None`, restores it. The default does nothing.
    fn resize(&mut self, machine: usize, bytes: Option<u64>) {
        let _ = (machine, bytes);
    }

    /// This machine loses its power.
    fn crash(&mut self, machine: usize, left: Left);

    /// A fault of the data begins or, if it lasts, ends. Returns whether this data can have it.
    fn fault(&mut self, kind: &FaultKind, begins: bool) -> bool {
        let _ = (kind, begins);
        false
    }

    /// Whether the upstream let requests for this key hang within this time.
    fn may_hang(&self, key: &Key, within: Duration) -> bool {
        let _ = (key, within);
        false
    }

    /// Whether "there is no such key" is a right answer now for a request that began at most
    /// `within` ago.
    fn may_lack(&self, key: &Key, within: Duration) -> bool {
        let _ = within;
        !self.keys().contains(key)
    }
}

/// The number of the machine whose data this fault changes.
fn changed(kind: &FaultKind, machines: usize) -> Option<usize> {
    let number: usize = kind.machines().first()?.strip_prefix('n')?.parse().ok()?;
    (1..=machines).contains(&number).then(|| number - 1)
}
