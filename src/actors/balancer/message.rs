//! The balancer's messages.

use std::{collections::BTreeSet, time::Duration};

use tokio::sync::oneshot;

use super::candidates::Scope;
use crate::{
    core::balancer::Candidate,
    key::{Key, NodeName},
    net::wire::calls::SmallExport,
    operations::pages::Page,
    provider::UpdateReason,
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
    /// The call for a batch has ended. `exports` has an entry for each of `copies`, or none after a failure.
    Exported { peer: NodeName, copies: Vec<PlannedCopy>, exports: Vec<Option<SmallExport>> },
    /// All owners have vouched for these surplus copies. That can be relied on `until` then.
    Vouched { keys: BTreeSet<Key>, until: Duration },
    /// Asks which victims may still go. Their confirmations are valid `until` then. The sender removes them.
    Approve { victims: Vec<Candidate>, until: Duration, scope: Scope, reply: oneshot::Sender<Vec<Candidate>> },
    /// The evictor has panicked.
    EvictorFailed,
}

/// A copy in a batch.
#[derive(Debug)]
pub(crate) struct PlannedCopy {
    pub(super) key: Key,
    pub(super) reason: UpdateReason,
}

receives!(Message: Asked(Request));
