//! What a host does differently for a type that is written as methods: it limits the instances, and finds errors within replies.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::payload::Payload;

#[derive(Clone, Copy)]
pub(crate) struct Policy {
    /// With this many instances on the node, no new one starts.
    pub(crate) instances_max: usize,
    /// Returns the error that a reply carries, so that it is counted.
    pub(crate) error_in: fn(&Payload) -> Option<&str>,
}

impl Policy {
    /// That of an application's own [`KeyActor`](super::KeyActor).
    pub(super) const PLAIN: Self = Self { instances_max: usize::MAX, error_in: |_| None };
}

/// The number of a type's instances that start, run or stop on this node.
#[derive(Default)]
pub(super) struct InstanceCount(AtomicUsize);

/// Counts one instance until it is dropped.
pub(super) struct CountedInstance<'a>(&'a InstanceCount);

impl InstanceCount {
    /// Counts a further instance, unless there already are `limit`.
    pub(super) fn add_below(&self, limit: usize) -> Option<CountedInstance<'_>> {
        self.0.try_update(Relaxed, Relaxed, |count| (count < limit).then_some(count + 1)).ok()?;
        Some(CountedInstance(self))
    }
}

impl Drop for CountedInstance<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}
