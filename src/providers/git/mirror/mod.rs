//! The bare mirrors on this node's disk: cloning, refreshing and maintenance.

mod by_id;
mod clone;
mod copy_from_bundle;
pub(super) mod indexing;
mod inspect;
pub(super) mod objects;
mod packs;
pub(super) mod pending;
mod prune;
pub(super) mod queries;
pub(super) mod readers;
mod refresh;
pub(super) mod store;
mod verify;
