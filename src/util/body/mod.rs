//! Adapters for HTTP bodies.

mod guarded;
mod throttled;

pub(crate) use self::{guarded::GuardedBody, throttled::ThrottledBody};
