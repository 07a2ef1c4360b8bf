//! Decides when a node evicts, how many bytes, and when it stops accepting keys (pure).
//!
//! ```text
//!   share of the disk   0 ---------- low ----- target ----- high ---------- 1
//! ```
//!
//! Above `low` a node is *crowded*, and takes no copies just for rebalancing. What happens next depends on the others:
//!
//! - **All nodes are crowded.** Each evicts whatever exceeds `target`, and keeps accepting keys. It is full only while
//!   eviction fails to keep it below `high`.
//! - **Another node has space.** No key has to leave the cache. A node is full from `high` until it is below `low`, so new
//!   keys and the replicas that it evicts go to the others.
//!
//! **Unequal disks.** While another node is below `--disk-low`, no key leaves the cache. A node above `--disk-high`
//! leaves new keys to the others, and evicts replicas down to `--disk-low`, which they take over. If it fills up again,
//! it stays full.

use std::time::Duration;

use crate::{
    config::{LastCopies, NodeConfig},
    provider::Capacity,
};

/// How long a burst may exceed the high watermark before the node is full, which changes the owners of many keys.
const BURST_MAX: Duration = Duration::from_millis(500);
/// How long the space that an eviction has freed is kept for new keys instead of cold replicas.
const RESERVATION_TTL: Duration = Duration::from_secs(600);

/// More than a node writes between two periodic measurements.
const AMPLE_BYTES: u64 = 8 << 30;

/// How scarce the disk space is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskPressure {
    /// There is space for everything.
    Low,
    /// There is space for keys that are new or lack replicas.
    High,
    /// There is no space for new keys.
    Full,
}

/// The disk space of this machine, as last measured.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskWatermarks {
    low: f64,
    high: f64,
    last_copies: LastCopies,
    pressure: DiskPressure,
    seen: Option<Capacity>,
    has_space_elsewhere: bool,
    above_high_since: Option<Duration>,
    reserved_until: Option<Duration>,
    /// Whether it has moved replicas to other nodes. If it fills up again, its share exceeds its disk, and it stays full.
    has_shed: bool,
    /// How many measurements have found it above the low watermark.
    shortages: u64,
}

impl DiskWatermarks {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            low: config.disk_low,
            high: config.disk_high,
            last_copies: config.last_copies,
            pressure: DiskPressure::Low,
            seen: None,
            has_space_elsewhere: false,
            above_high_since: None,
            reserved_until: None,
            has_shed: false,
            shortages: 0,
        }
    }

    /// Stores the provider's measurement. `refused` means that an update has just run out of space.
    pub(crate) fn observe(&mut self, now: Duration, seen: Option<Capacity>, refused: bool) {
        self.seen = seen;
        let share = self.share();
        let was_full = self.pressure == DiskPressure::Full;
        self.above_high_since = (share >= self.high).then(|| self.above_high_since.unwrap_or(now));
        let is_full = if self.has_space_elsewhere {
            share >= self.high || was_full || refused
        } else {
            let may_burst = !was_full && share < 1.0 && self.last_copies != LastCopies::Keep;
            self.above_high_since.is_some_and(|since| !may_burst || now >= since + BURST_MAX)
        };
        self.pressure = match is_full {
            _ if share < self.low => DiskPressure::Low,
            true => DiskPressure::Full,
            false => DiskPressure::High,
        };
        let is_near_low = share >= self.near_low();
        self.has_shed = is_near_low && (self.has_shed || was_full && self.pressure == DiskPressure::Low);
        self.reserved_until = self.reserved_until.filter(|until| now < *until && is_near_low);
        self.shortages += u64::from(self.pressure != DiskPressure::Low);
    }

    /// Records whether another node is not crowded. With `drop`, each node evicts regardless.
    pub(crate) fn set_space_elsewhere(&mut self, has_space: bool) {
        self.has_space_elsewhere = has_space && self.last_copies != LastCopies::Drop;
    }

    /// Records an eviction, which may take the node a little below the low watermark.
    pub(crate) fn note_eviction(&mut self, now: Duration) {
        if !self.has_space_elsewhere {
            self.reserved_until = Some(now + RESERVATION_TTL);
        }
    }

    pub(crate) fn pressure(&self) -> DiskPressure {
        self.pressure
    }

    pub(crate) fn capacity(&self) -> Option<Capacity> {
        self.seen
    }

    pub(crate) fn has_space_elsewhere(&self) -> bool {
        self.has_space_elsewhere
    }

    pub(crate) fn is_crowded(&self) -> bool {
        self.pressure != DiskPressure::Low || self.reserved_until.is_some()
    }

    /// Returns whether the low watermark is so far away that a new key needs no measurement of its own.
    pub(crate) fn is_ample(&self) -> bool {
        self.seen.is_some() && self.free().saturating_sub(self.free_below(self.low)) >= AMPLE_BYTES
    }

    /// Returns whether each new copy displaces another, so that only valuable replicas are worth making.
    pub(crate) fn is_rationed(&self) -> bool {
        self.reserved_until.is_some() || self.is_crowded() && !self.has_space_elsewhere
    }

    /// Returns whether the disk is below the low watermark now, and was not at some time since `before`.
    pub(crate) fn is_relieved_since(&self, before: &Self) -> bool {
        self.pressure == DiskPressure::Low
            && (before.pressure != DiskPressure::Low || self.shortages != before.shortages)
    }

    /// Returns the bytes to evict now.
    pub(crate) fn excess(&self) -> u64 {
        let goal = match self.has_space_elsewhere {
            false => self.target(),
            true if self.pressure == DiskPressure::Full && !self.has_shed => self.low,
            true => return 0,
        };
        self.shortfall(self.free_below(goal))
    }

    /// Returns the bytes to evict so that `free` bytes are free. After the cache size was lowered, that is more than `free`.
    pub(crate) fn shortfall(&self, free: u64) -> u64 {
        self.seen.map_or(0, |seen| seen.used.saturating_add(free).saturating_sub(seen.total))
    }

    /// Returns the free bytes that an update needs at least, and those that keep the node from filling up with it. Returns
    /// `None` if eviction cannot help.
    pub(crate) fn goal_for(&self, need: Need) -> Option<SpaceGoal> {
        let total = self.seen?.total;
        let free = self.free();
        let required = match need {
            Need::Bytes(bytes) if bytes <= total => bytes,
            // Doubling stops at half of the disk, or a key that never fits would empty the cache.
            Need::Unknown if free < total / 2 => (2 * free).clamp(total / 8, total / 2),
            _ => return None,
        };
        let to_accept = if self.pressure == DiskPressure::Full { self.free_below(self.low) } else { 0 };
        Some(SpaceGoal { required, desired: required.saturating_add(self.free_below(self.target())).max(to_accept) })
    }

    /// Returns whether a key exceeds the gap between the watermarks, so that evicting ahead may not leave enough space.
    pub(crate) fn is_large(&self, bytes: u64) -> bool {
        self.seen.is_some_and(|seen| bytes as f64 > (self.high - self.low) * seen.total as f64)
    }

    /// Returns the size limit for an optional replica. A larger one would be evicted at once, and then copied again.
    pub(crate) fn replica_bytes_max(&self) -> u64 {
        let ceiling = if self.has_space_elsewhere || self.is_rationed() { self.high } else { self.target() };
        self.seen.map_or(u64::MAX, |seen| ((ceiling - seen.share().min(self.low)) * seen.total as f64) as u64)
    }

    /// Returns the free bytes. Without a measurement there is no limit.
    pub(crate) fn free(&self) -> u64 {
        self.seen.map_or(u64::MAX, |seen| seen.total.saturating_sub(seen.used))
    }

    /// Returns the free bytes just below a watermark.
    fn free_below(&self, watermark: f64) -> u64 {
        self.seen.map_or(0, |seen| seen.total.saturating_sub((watermark * seen.total as f64) as u64).saturating_add(1))
    }

    fn share(&self) -> f64 {
        self.seen.map_or(0.0, Capacity::share)
    }

    fn target(&self) -> f64 {
        self.low.midpoint(self.high)
    }

    /// Returns the usage below which the disk has been emptied or enlarged, rather than relieved by an eviction.
    fn near_low(&self) -> f64 {
        self.low * 0.75
    }
}

/// The space that an update needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The provider announced this size.
    Bytes(u64),
    /// More than is free. git does not announce sizes.
    Unknown,
}

/// The free space that an eviction for one update aims at, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpaceGoal {
    /// If this is out of reach, nothing is evicted.
    pub(crate) required: u64,
    /// Eviction stops here.
    pub(crate) desired: u64,
}

#[cfg(test)]
mod tests {
    use super::{DiskPressure::*, *};

    fn disk(has_space_elsewhere: bool) -> DiskWatermarks {
        let mut disk = DiskWatermarks::new(&NodeConfig::default());
        disk.set_space_elsewhere(has_space_elsewhere);
        disk
    }

    fn fill(disk: &mut DiskWatermarks, second: u64, used: u64) -> (DiskPressure, u64) {
        disk.observe(Duration::from_secs(second), Some(Capacity { used, total: 100 }), false);
        (disk.pressure(), disk.excess())
    }

    #[test]
    fn space_is_ample_only_far_below_the_low_watermark() {
        let mut disk = disk(false);
        assert!(!disk.is_ample(), "nothing is measured yet");
        for (used, total, is_ample) in [(70, 100, true), (75, 100, false), (850, 1_000, false), (0, 9, false)] {
            disk.observe(Duration::ZERO, Some(Capacity { used: used << 30, total: total << 30 }), false);
            assert_eq!(disk.is_ample(), is_ample, "{used} of {total} GiB");
        }
    }

    #[test]
    fn a_full_cluster_evicts_ahead_and_refuses_keys_only_while_that_fails() {
        let mut disk = disk(false);
        let states = [(0, 79), (1, 84), (2, 86), (3, 95), (4, 95), (5, 89)].map(|(at, used)| fill(&mut disk, at, used));
        assert_eq!(states, [(Low, 0), (High, 0), (High, 2), (High, 11), (Full, 11), (High, 5)]);
    }

    #[test]
    fn above_the_capacity_each_eviction_lowers_the_excess() {
        let mut disk = disk(false);
        assert_eq!([200, 199, 100].map(|used| fill(&mut disk, 0, used)), [(Full, 116), (Full, 115), (Full, 16)]);
    }

    #[test]
    fn beside_a_node_with_space_a_small_disk_sheds_replicas_once_and_then_stays_full() {
        let mut disk = disk(true);
        let states = [89, 90, 85, 79, 90, 10, 90].map(|used| fill(&mut disk, 0, used));
        assert_eq!(states, [(High, 0), (Full, 11), (Full, 6), (Low, 0), (Full, 0), (Low, 0), (Full, 11)]);
    }

    #[test]
    fn a_refused_update_makes_a_node_full_only_if_it_is_crowded_and_another_has_space() {
        let pressures = [(true, 50), (true, 82), (false, 82)].map(|(has_space_elsewhere, used)| {
            let mut disk = disk(has_space_elsewhere);
            disk.observe(Duration::ZERO, Some(Capacity { used, total: 100 }), true);
            disk.pressure()
        });
        assert_eq!(pressures, [Low, Full, High]);
    }

    #[test]
    fn freed_space_is_reserved_until_time_passes_or_the_disk_grows() {
        let rationed = [(1, 75), (601, 75), (1, 40)].map(|(at, used)| {
            let mut disk = disk(false);
            disk.note_eviction(Duration::ZERO);
            fill(&mut disk, at, used);
            disk.is_rationed()
        });
        assert_eq!(rationed, [true, false, false]);
    }

    #[test]
    fn the_end_of_a_shortage_is_noticed_however_short_that_was() {
        let mut disk = disk(true);
        let looks = [&[70][..], &[85], &[70], &[70], &[85, 70]].map(|measured| {
            let before = disk;
            for used in measured.iter() {
                fill(&mut disk, 0, *used);
            }
            disk.is_relieved_since(&before)
        });
        assert_eq!(looks, [false, false, true, false, true]);
    }

    #[test]
    fn an_update_gets_its_size_or_up_to_half_of_the_disk_if_that_is_unknown() {
        let required = |used, need| {
            let mut disk = disk(false);
            fill(&mut disk, 0, used);
            disk.goal_for(need).map(|goal| goal.required)
        };
        assert_eq!([30, 101].map(|bytes| required(79, Need::Bytes(bytes))), [Some(30), None]);
        assert_eq!([100, 80, 60, 50].map(|used| required(used, Need::Unknown)), [Some(12), Some(40), Some(50), None]);
    }
}
