//! The bare mirrors on this node's disk: cloning, refreshing and maintenance.

mod clone;
mod copy_from_bundle;
pub(super) mod describing;
pub(super) mod indexing;
mod packs;
pub(super) mod pending;
mod prune;
pub(super) mod queries;
pub(super) mod readers;
pub(super) mod refresh;
pub(super) mod store;
mod verify;
