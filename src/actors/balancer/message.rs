//! What the balancer actor receives.

use std::time::Duration;

use super::candidates::Found;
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
    /// The registry answered with a part of all keys, those after `after`.
    Swept { after: Option<Key>, page: Page },
    /// Go on with waiting work.
    Proceed,
    /// Look at timers.
    Tick,
    /// Enough of the other owners vouched for these keys, in time.
    Vouched { keys: Vec<(Key, EvictionReason)>, until: Duration },
    /// The node has measured its free space. If its disk is full, the message says how many keys it
    /// holds.
    Looked { held: usize },
    /// These keys may be given up, because the disk is full.
    Found(Found),
    /// The origin was asked about the only copies that were found.
    OriginsAsked,
}

receives!(Message: Asked(Request));
