//! What the simulator notes about a request when it is made.

use std::{sync::Arc, time::Duration};

use datad_gossip::key::Key;

use super::received::Received;
use crate::{invariants::s21_answered_soon::Way, model::RequestKind};

/// A request, in progress or ended.
#[derive(Debug, Clone)]
pub(super) struct Asked {
    /// The machine that was asked.
    pub machine: usize,
    /// The key.
    pub key: Key,
    /// When it was made.
    pub began: Duration,
    /// The kind of the request.
    pub(super) kind: RequestKind,
    /// The maximum age that it states.
    pub(super) max_age: Option<Duration>,
    /// When the process that was asked began.
    pub(super) started: Duration,
    /// How long the asked node had been draining or stopping.
    pub(super) leaves_for: Option<Duration>,
    /// Whether the asked node was cut off from another one when it was asked.
    pub(super) cut_off: bool,
    /// Whether a holder that the asked node would have used cannot answer.
    pub(super) holder_gone: bool,
    /// Whether the asked node knew no holder.
    pub(super) is_cold: bool,
    /// A machine that could answer, over which way, and since when it could.
    pub(super) answerable: Option<(usize, Way, Duration)>,
    /// The version that the upstream had.
    pub(super) version: Option<usize>,
    /// For a read: a machine with the newest version that the asked node has answered with, if it could answer.
    pub(super) newest: Option<usize>,
    /// For a read: a machine that the asked node knows to have the newest data and can ask, and the least version that it
    /// may get so.
    pub(super) known: Option<(usize, usize)>,
    /// For an intent, how often each machine had written to its disk.
    pub(super) written: Vec<u64>,
    /// The version that the client demands.
    pub(super) demanded: Option<usize>,
    /// The most holders that hung at once while it waited.
    pub(super) hanging: u32,
    /// For a read of a key that no node has: until when the upstream does not want to be asked.
    pub(super) upstream_waits: Option<Duration>,
    /// What has arrived of the answer.
    pub(super) received: Arc<Received>,
}
