//! Adapters for HTTP bodies.

mod guarded;

pub(crate) use self::guarded::GuardedBody;
