//! What a node should hold, and what it should drop (pure). Every node plans for itself, by the
//! same rules, from its own snapshot; no leader is needed, because an owner fetches only for itself
//! and a surplus holder drops only its own.
//!
//! `plan` decides about one key, `queue` in which order and how many at once, `relay` from which
//! owner among many, `readiness` when plans are made and acted on, `shortages` remembers which keys have too few replicas, `back_offs`
//! which ones wait after a failure. When the
//! disk fills up, `watermarks` detects it and `eviction` decides what to give up, by the last uses
//! in `last_access`; `doubts` are only copies that no origin confirms. `hot_keys` decides which
//! keys are used so often that more nodes should keep them, and `planned_action` describes in words
//! what is about to happen.

mod eviction;
mod hot_keys;
mod last_access;
mod plan;
pub(crate) mod planned_action;
mod queue;
pub(crate) mod readiness;
mod relay;
mod shortages;
mod watermarks;

pub use self::planned_action::{IntendedAction, PlannedAction};
pub(crate) use self::{
    eviction::{Candidate, Choice, EvictionReason},
    hot_keys::HotKeys,
    last_access::LastAccess,
    plan::{Action, PlanInput, PutOff},
    planned_action::Blockers,
    queue::{Queue, Urgency},
    relay::{Relays, giver},
    shortages::{Short, Shortages},
    watermarks::{DiskPressure, DiskWatermarks, EvictionBackoff},
};
