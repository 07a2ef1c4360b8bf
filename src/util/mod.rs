//! What several modules need and no library provides in this form.
//!
//! `accounts` says how far each of many is ahead of a rate, `codec` writes and reads messages, `published` is a snapshot
//! that one task replaces and all others read, `places` shares places out among callers, `timers` keeps one time for each
//! key, and `trace` links what several nodes do for one request.

pub(crate) mod body;
pub(crate) mod codec;
pub(crate) mod expiry_map;
pub(crate) mod fair_semaphore;
pub(crate) mod published;
pub(crate) mod rate_limiter;
pub(crate) mod trace;
