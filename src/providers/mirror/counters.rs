//! Counts the requests that this node receives for one mirror.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::exchange::Reply;
use crate::provider::{
    MountCounts, MountError,
    served_by::{Found, ServedBy},
};

#[derive(Default)]
pub(super) struct Counters {
    requests: AtomicU64,
    misses: AtomicU64,
    errors: AtomicU64,
}

impl Counters {
    pub(super) fn count_request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    pub(super) fn count_reply(&self, reply: &Reply) {
        let is_miss = |served: &ServedBy| served.found == Found::Fetched;
        let counter = match reply {
            Ok(response) if response.extensions().get().is_some_and(is_miss) => &self.misses,
            Err(MountError::Route(error)) if error.status().is_server_error() => &self.errors,
            _ => return,
        };
        counter.fetch_add(1, Relaxed);
    }

    pub(super) fn read(&self) -> MountCounts {
        let [requests, misses, errors] = [&self.requests, &self.misses, &self.errors].map(|count| count.load(Relaxed));
        MountCounts { requests, misses, errors }
    }
}
