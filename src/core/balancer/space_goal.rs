//! Decides how many bytes to evict (pure).

use super::{DiskPressure, DiskWatermarks};
use crate::provider::Capacity;

/// The space that an update needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The provider announced this size.
    Bytes(u64),
    /// More than is free. git does not announce sizes.
    Unknown,
}

/// The free space that an eviction aims at, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpaceGoal {
    /// If this is out of reach, nothing is evicted.
    pub(crate) required: u64,
    /// Eviction stops here.
    pub(crate) desired: u64,
}

impl SpaceGoal {
    /// Aims at the low watermark, and accepts any progress.
    pub(crate) fn low_watermark(disk: &DiskWatermarks) -> Option<Self> {
        Some(Self { required: 0, desired: free_at(disk.low, disk.capacity()?) })
    }

    /// Aims at staying below the high watermark after the update. Returns `None` if eviction cannot help.
    pub(crate) fn for_update(disk: &DiskWatermarks, need: Need) -> Option<Self> {
        let capacity = disk.capacity()?;
        let (free, half) = (disk.free(), capacity.total / 2);
        let required = match need {
            Need::Bytes(bytes) if bytes <= capacity.total => bytes,
            // Doubling stops at half of the disk, or a key that never fits would empty the cache.
            Need::Unknown if free < half => (2 * free).clamp(half / 4, half),
            _ => return None,
        };
        let to_accept = if disk.pressure() == DiskPressure::Full { free_at(disk.low, capacity) } else { 0 };
        Some(Self { required, desired: required.saturating_add(free_at(disk.high, capacity)).max(to_accept) })
    }
}

/// Returns the free bytes just below a watermark.
fn free_at(watermark: f64, capacity: Capacity) -> u64 {
    capacity.total.saturating_sub((watermark * capacity.total as f64) as u64) + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;

    fn goal(used: u64, need: Need) -> Option<(u64, u64)> {
        let mut disk = DiskWatermarks::new(&NodeConfig::default());
        disk.observe(Some(Capacity { used, total: 1_000 }), false);
        SpaceGoal::for_update(&disk, need).map(|goal| (goal.required, goal.desired))
    }

    #[test]
    fn a_known_size_gets_its_space_if_the_disk_is_large_enough() {
        assert_eq!(goal(790, Need::Bytes(300)), Some((300, 401)));
        assert_eq!(goal(995, Need::Bytes(10)), Some((10, 201)));
        assert_eq!(goal(790, Need::Bytes(1_001)), None);
    }

    #[test]
    fn an_unknown_size_gets_up_to_half_of_the_disk() {
        let required = [1_000, 800, 600, 500].map(|used| goal(used, Need::Unknown).map(|goal| goal.0));
        assert_eq!(required, [Some(125), Some(400), Some(500), None]);
    }
}
