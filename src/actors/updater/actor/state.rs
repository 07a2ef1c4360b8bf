//! The updater's messages and state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ractor::ActorRef;
use rand::rngs::StdRng;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    actors::updater::{Parts, job::Outcome},
    core::updater::{Flights, Lanes, Work},
    key::{Key, NodeName},
    provider::{Progress, UpdateReason},
    runtime::{
        mailbox::{Envelope, receives},
        ports::updater::{Request, Waiter},
    },
};

/// How often the actor checks which updates make progress, and which callers still wait.
pub(super) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// The job for this key has ended.
    Finished { key: Key, work: Work, reason: UpdateReason, outcome: Outcome },
    /// Clients can read from the running update of this key.
    Readable(Key),
    /// Check for stalled and abandoned jobs.
    CheckStalls,
    /// Queue the jobs that their origin's rate now allows.
    Dispatch,
}

receives!(Message: Asked(Request));

pub(crate) struct State {
    pub(super) parts: Parts,
    pub(super) flights: Flights<Waiter>,
    pub(super) lanes: Lanes,
    pub(super) running: BTreeMap<Key, Running>,
    /// The downloads that bypass the cache and wait for their origin's limits.
    pub(super) tickets: BTreeMap<Key, oneshot::Sender<()>>,
    /// When the next `Dispatch` comes.
    pub(super) dispatch_at: Option<Duration>,
    pub(super) myself: ActorRef<Message>,
    pub(super) rng: StdRng,
}

/// A running job.
pub(super) struct Running {
    pub(super) progress: Progress,
    /// The progress at the last check.
    pub(super) seen: u64,
    pub(super) cancel: CancellationToken,
    pub(super) slot: Slot,
    /// Whether the key was pinned after the job started. A failure may then be outdated.
    pub(super) pinned: bool,
    /// Whether it has run out of space, so that no caller waits for it that can read from the origin.
    pub(super) lacks_space: bool,
    /// Its own key, and those whose updates wait for it.
    pub(super) dependents: watch::Sender<BTreeSet<Key>>,
    /// Shared with the job.
    pub(super) needs_copy: Arc<AtomicBool>,
}

/// Whether a running job has its slot.
pub(super) enum Slot {
    Held,
    /// The job is being cancelled, and is queued again afterwards.
    Preempted,
    /// The job has lost its slot to another origin, but continues: it cannot report progress, so it may only be slow.
    Displaced,
    /// The job waits for this many other keys, whose updates may need the slot.
    Lent(usize),
    /// The job is queued, and continues when this is dropped.
    Reclaimed {
        _resume: oneshot::Sender<()>,
    },
}

impl Running {
    pub(super) fn add_waiter(&self, waiter: &Waiter, node: &NodeName) {
        let dependents = &waiter.interest.demand.dependents;
        if !dependents.is_subset(&self.dependents.borrow()) {
            self.dependents.send_modify(|all| all.extend(dependents.iter().cloned()));
        }
        self.needs_copy.fetch_or(!waiter.interest.demand.can_bypass, Ordering::Relaxed);
        if self.progress.is_readable() {
            waiter.interest.notify_readable(node);
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.progress.expected().unwrap_or(0).max(self.progress.bytes())
    }
}
