//! The spans around an application's code.
//!
//! ```text
//!   caller > ask > answer > handle > load, save          a call to an actor
//!   caller > get > answer > loader                       a miss of a cache
//! ```
//!
//! Those belong to [traces](crate::util::trace), and are off unless a program subscribes to them. The span `actor` is for log lines.
//!
//! `get`, `loader` and a durable actor's `handle` have the status `Error` if they fail, and so has an `ask` that gets no reply. Reads
//! that share a load have its span only in the first one's trace. A `KeyActor`'s own message that is ahead of a call in its mailbox may
//! take that call's span.

use tracing::{Span, error_span, field::Empty};

use crate::{
    key::{Key, NodeName},
    syntax::printable::printable,
    util::trace,
};

/// Returns the span of a call at its caller.
pub(crate) fn ask(actor: &str, key: &Key) -> Span {
    trace::span!("ask", actor, id = %id(key), otel.status_code = Empty)
}

/// Returns the span of a call or a message at its host, from its arrival until its save.
pub(crate) fn handle(actor: &str, key: &Key, node: &NodeName) -> Span {
    trace::span!("handle", actor, id = %id(key), %node, otel.status_code = Empty)
}

/// Returns the span that names an actor in its handler's log lines. It has the highest level, so that lines of any level have it.
pub(crate) fn actor(parent: &Span, actor: &str, key: &Key) -> Span {
    error_span!(parent: parent, "actor", "type" = %actor, id = %id(key))
}

/// Returns the id of the actor of `key`, for a log line or an error.
pub(crate) fn id(key: &Key) -> String {
    printable(&key.unescape())
}
