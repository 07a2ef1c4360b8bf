//! The bare mirrors on this node's disk: cloning, refreshing and maintenance.

pub(super) mod activity;
mod by_id;
mod clone;
mod copy_from_bundle;
pub(super) mod findings;
pub(super) mod indexing;
mod inspect;
pub(super) mod objects;
mod packs;
pub(super) mod pending;
mod prune;
pub(super) mod queries;
pub(super) mod readers;
mod ref_files;
mod refresh;
pub(super) mod replicate;
pub(super) mod store;
pub(super) mod sync;
mod transfer;
mod verify;
