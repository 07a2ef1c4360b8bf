//! Serves mirrors to clients and peers over smart HTTP.

pub(super) mod backend;
pub(super) mod bundle;
pub(super) mod early;
pub(super) mod listed;
pub(super) mod long_request;
pub(super) mod pack_cache;
mod relay;
pub(super) mod relay_state;
pub(super) mod stale;
