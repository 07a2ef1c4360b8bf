//! Serves mirrors to clients and peers over smart HTTP.

pub(super) mod backend;
pub(super) mod bundle;
pub(super) mod early;
pub(super) mod listed;
pub(super) mod pack_cache;
pub(super) mod relay;
pub(super) mod stale;
