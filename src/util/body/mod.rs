//! Adapters for HTTP bodies.

mod buffer;
mod guarded;
mod restart;
mod throttled;

pub(crate) use self::{
    buffer::{BufferedBody, buffer_prefix},
    guarded::guarded,
    restart::restarting,
    throttled::ThrottledBody,
};
