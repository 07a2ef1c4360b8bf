//! Adapters for HTTP bodies.

mod buffer;
mod counted;
mod guarded;
mod restart;
mod throttled;

pub(crate) use self::{
    buffer::{BufferedBody, buffer_prefix},
    counted::CountedBody,
    guarded::GuardedBody,
    restart::restarting,
    throttled::ThrottledBody,
};
