//! What a node should hold, and what it should drop (pure). Every node plans for itself, by the
//! same rules, from its own snapshot; no leader is needed, because an owner fetches only for itself
//! and a surplus holder drops only its own.
//!
//! `plan` decides about one key, `queue` orders the work, `relay` picks the source among many owners, `readiness`
//! decides when to act, and `shortages` tracks under-replicated keys. `watermarks` decides
//! how much to evict, and `eviction` what, by the `reads` that `last_access` collects and `recency` saves;
//! `promises` protects keys that others rely on, and `last_copies` those of a stopping node.
//! `hot_keys` adds replicas for popular keys, and `zone_copies` adds copies in the zones that read them.
//! `planned_action` explains the plan to operators.
//!
//! - **Repairs queue keys, and are planned when they run.** They start with jitter, and leave one updater for requests.
//!   `converged` uses the configured replica count, while the balancer aims at what the remaining members can hold.
//! - **A failed claim calls in a stand-in**, which needs no new claim state. The owner stays an owner, so it retries,
//!   and per-key actors do not move. Only failed test writes degrade a node, or clients could do so with keys that
//!   fail.
//! - **A copy's value is its rate of reads**, not its place in a queue, because nodes have to compare values for
//!   replicas and drains. Keys that were read once go first, as in S3-FIFO. Nodes send their reads to the other owners
//!   in batches.
//! - **One ranking supplies a sixteenth of the keys as victims**, so a read maintains no order, and the cost per
//!   eviction is constant.
//! - **A replica is admitted against the best key that the node has evicted**, so none is copied only to be evicted.
//! - **Keys leave the cache only once all nodes are crowded**, which each node gossips. Until then a node that fills up
//!   stops accepting keys, but stays on the ring, or all its keys would move. In a full cluster it tolerates short
//!   bursts, since refusing keys changes their owners.
//! - **A miss of a file fails at once if it does not fit**, and is passed through. Other updates evict and retry.
//!   Victims are sized first, so a key that cannot fit costs none.
//! - **A draining node offers its keys to crowded members**, because only it can order them, and only they know what
//!   each would displace.
//! - **Hot keys are gossiped**, so owners still follow from the view, and the state ends with the node that measured
//!   it.
//! - **A drain waits for one other holder per key**; the owners do the rest. Its data stays on disk, so a return copies
//!   nothing.

mod eviction;
mod hot_keys;
mod last_access;
mod last_copies;
mod plan;
pub(crate) mod planned_action;
mod promises;
mod queue;
pub(crate) mod readiness;
mod reads;
mod recency;
mod relay;
mod shortages;
mod watermarks;
mod zone_copies;

pub use self::planned_action::{IntendedAction, PlannedAction};
pub(crate) use self::{
    eviction::{Candidate, Evicted, EvictionReason, LastCopyInput, LastCopyRule, Value, victims},
    hot_keys::HotKeys,
    last_access::LastAccess,
    last_copies::{KeyAtRisk, plan_last_copies},
    plan::{Action, Backoff, PlanInput},
    planned_action::Blockers,
    promises::{PromisedTo, Promises},
    queue::{BATCH_KEYS_MAX, Queue, Transfer, Urgency},
    reads::{ReadHistory, ReadReport},
    recency::{RankEncoder, SavedRanks},
    relay::{Relays, giver},
    shortages::{Group, Outlook, Short, Shortages, Tally},
    watermarks::{DiskPressure, DiskWatermarks, Need},
    zone_copies::ZoneCopies,
};
