//! Reuses the result of a search through what the cluster holds.

use std::convert::Infallible;

use quick_cache::sync::Cache;
use tokio::time::Instant;

use crate::key::Key;

/// A choice is reused for this multiple of the time that it took, which bounds its share of a node's time.
const REUSE_FACTOR: u32 = 20;

/// What a choice depends on.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Question {
    pub(super) index: Key,
    pub(super) candidates: String,
    /// A choice from before an outage may lack its last downloads.
    pub(super) in_outage: bool,
}

pub(super) struct Choices<T>(Cache<Question, (T, Instant)>);

impl<T: Clone> Choices<T> {
    pub(super) fn new(entries: usize) -> Self {
        Self(Cache::new(entries))
    }

    pub(super) async fn get(&self, question: Question, choose: impl Future<Output = T>) -> T {
        let began = Instant::now();
        self.0.remove_if(&question, |(_, expiry)| *expiry <= began);
        let timed = async { Ok::<_, Infallible>((choose.await, began + began.elapsed() * REUSE_FACTOR)) };
        let Ok((choice, _)) = self.0.get_or_insert_async(&question, timed).await;
        choice
    }
}
