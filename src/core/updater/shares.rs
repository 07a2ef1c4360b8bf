//! The size of each lane, and how much of it one origin, one client or background work may use (pure).
//!
//! Running transfers are not interrupted, so priorities alone would not help a request that arrives later. A lane therefore
//! keeps slots in reserve.

use serde::{Deserialize, Serialize};

use super::demand::Consumer;
use crate::{config::NodeConfig, provider::Lane, world::Resources};

const MIB: u64 = 1 << 20;
/// No lane is smaller, however small the machine.
const SLOTS_MIN: u64 = 4;

/// The limits of one lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shares {
    pub(super) slots: usize,
    /// The default ceiling for one origin. With `None`, the lane is a plain pool without reserves.
    origin: Option<usize>,
}

/// The limit that keeps an update waiting, with its value. This is also a wire type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Limit {
    Lane(usize),
    /// The default ceiling for one origin.
    Origin(usize),
    /// The lowered ceiling of an origin that refuses requests.
    Refusals(usize),
    /// The share of one client, or of background work.
    Consumer(usize),
    /// The operator's `--origin-limits`.
    Configured,
}

/// The slots in use that count against a waiting job.
#[derive(Debug, Clone, Copy)]
pub(super) struct InUse {
    pub(super) lane: usize,
    pub(super) background: usize,
    /// `None` if the job uses no origin.
    pub(super) origin: Option<usize>,
    /// By the job's consumer, at that origin.
    pub(super) consumer: usize,
}

impl Shares {
    pub(super) fn pool(slots: usize) -> Self {
        Self { slots, origin: None }
    }

    /// Sizes `lane` by the scarcest resource.
    pub(super) fn of(lane: Lane, config: &NodeConfig, machine: Resources) -> Self {
        // A slot needs this much of the machine's memory and descriptors to exist. It uses at most an eighth of that.
        let (per_core, memory_bytes, descriptors, slots_max, origin_max) = match lane {
            Lane::Updaters => return Self::pool(config.updaters),
            Lane::Small => (128, 8 * MIB, 8, 1_024, 128),
            Lane::Large => (32, 32 * MIB, 32, 256, 48),
            Lane::Process | Lane::ProcessUpdate => (4, 512 * MIB, 128, 64, 16),
            Lane::Copy => (8, 128 * MIB, 64, 64, 64),
        };
        let affordable = (machine.memory_bytes / memory_bytes).min(machine.descriptors / descriptors);
        let slots = (machine.cores * per_core).min(affordable).clamp(SLOTS_MIN, slots_max) as usize;
        // Background work gets half, and repairs must leave some of that to refreshes and removals.
        let slots = if lane == Lane::Copy { slots.max(2 * (config.repairs + 1)) } else { slots };
        Self { slots, origin: Some(most_of(slots).min(origin_max)) }
    }

    pub(super) fn has_reserves(self) -> bool {
        self.origin.is_some()
    }

    /// Returns the reserve that keeps `consumer` from taking a free slot. `ceiling` is what its origin currently accepts.
    pub(super) fn limit(self, in_use: InUse, consumer: Consumer, ceiling: usize) -> Option<Limit> {
        let default = self.origin?;
        if consumer == Consumer::Background && in_use.background >= self.slots / 2 {
            return Some(Limit::Consumer(self.slots / 2));
        }
        let share = match consumer {
            Consumer::Client(_) => most_of(default),
            Consumer::Node => default,
            Consumer::Background => default.min(ceiling).div_ceil(2),
        };
        match in_use.origin? {
            running if running >= default => Some(Limit::Origin(default)),
            running if running >= ceiling => Some(Limit::Refusals(ceiling)),
            _ if in_use.consumer >= share => Some(Limit::Consumer(share)),
            // The last quarter of the lane is for consumers that have little.
            _ if in_use.lane >= most_of(self.slots) && in_use.consumer >= self.slots.div_ceil(16) => {
                Some(Limit::Lane(self.slots))
            }
            _ => None,
        }
    }
}

/// Returns about three quarters of `slots`, leaving at least one.
fn most_of(slots: usize) -> usize {
    slots - (slots / 4).max(1)
}
