//! What a node should hold, and what it should drop (pure). Every node plans for itself, by the
//! same rules, from its own snapshot; no leader is needed, because an owner fetches only for itself
//! and a surplus holder drops only its own.
//!
//! `plan` decides about one key, `queue` orders the work, `relay` picks the source among many owners, `readiness`
//! decides when to act, and `shortages` tracks under-replicated keys. `watermarks` decides
//! how much to evict, and `eviction` what, by the `reads` that `last_access` collects and `recency` saves;
//! `promises` protects keys that others rely on.
//! `hot_keys` adds replicas for popular keys, and `zone_copies` adds copies in the zones that read them.
//! `planned_action` explains the plan to operators.

mod eviction;
mod hot_keys;
mod last_access;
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
    plan::{Action, Backoff, PlanInput},
    planned_action::Blockers,
    promises::{PromisedTo, Promises},
    queue::{Queue, Urgency},
    reads::{ReadHistory, ReadReport},
    recency::{RankEncoder, SavedRanks},
    relay::{Relays, giver},
    shortages::{Group, Outlook, Short, Shortages, Tally},
    watermarks::{DiskPressure, DiskWatermarks, Need},
    zone_copies::ZoneCopies,
};
