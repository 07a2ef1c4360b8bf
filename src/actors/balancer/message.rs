//! The balancer's messages.

use std::time::Duration;

use tokio::sync::oneshot;

use super::candidates::{Found, Scope};
use crate::{
    core::balancer::EvictionReason,
    key::Key,
    operations::pages::Page,
    runtime::{
        mailbox::{Envelope, receives},
        ports::balancer::Request,
    },
};

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// The registry returned the page of keys after `after`.
    Swept { after: Option<Key>, page: Page },
    /// Check the next slice of dirty keys.
    Proceed,
    /// Look at timers.
    Tick,
    /// Enough of the other owners vouched for these keys, in time.
    Vouched { keys: Vec<(Key, EvictionReason)>, until: Duration },
    /// Like `Vouched`, but the sender drops the copies that the reply approves.
    Approve {
        keys: Vec<(Key, EvictionReason)>,
        until: Duration,
        scope: Scope,
        reply: oneshot::Sender<Vec<(Key, EvictionReason)>>,
    },
    /// The node has measured its free space. If its disk is full, the message says how many keys it
    /// holds.
    Measured { held: usize },
    /// These keys may be evicted.
    Found(Found),
    /// The search has ended, including the probes for last copies.
    OriginsAsked,
}

receives!(Message: Asked(Request));
