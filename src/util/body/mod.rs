//! Adapters for HTTP bodies.

mod buffer;
mod guarded;
mod throttled;

pub(crate) use self::{
    buffer::{BufferedBody, buffer_prefix},
    guarded::GuardedBody,
    throttled::ThrottledBody,
};
