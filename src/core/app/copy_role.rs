//! Divides the memory of a cache among the roles of its values (pure).
//!
//! Readers' copies are evicted first, then replicas, and the leader's copies last. So a cluster loads a key again only when one copy
//! of each no longer fits. The first two keep a minimum share. Without it, a cache with more keys than room would fetch its hottest
//! keys for each read, and load them again after a crash. A share that is not used is free for the others.
//!
//! Each node evicts by its own use, so a leader does not learn of the hits at other nodes.

use std::ops::Index;

use serde::{Deserialize, Serialize};

/// Replicas and readers' copies each keep this fraction of the memory.
const SHARE_DIVISOR: u64 = 20;

/// Why a node has a value, in the order of eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum CopyRole {
    Reader,
    Replica,
    Leader,
}

/// The bytes of the values in each role.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RoleBytes(pub(crate) [u64; 3]);

/// The memory that the roles share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoleBudget {
    max_bytes: u64,
    share_bytes: u64,
}

impl CopyRole {
    pub(crate) const ALL: [Self; 3] = [Self::Reader, Self::Replica, Self::Leader];

    /// Returns the role of a node that has this place among the owners of a key.
    pub(crate) fn of(place: Option<usize>) -> Self {
        match place {
            Some(0) => Self::Leader,
            Some(_) => Self::Replica,
            None => Self::Reader,
        }
    }
}

impl Index<CopyRole> for RoleBytes {
    type Output = u64;

    fn index(&self, role: CopyRole) -> &u64 {
        &self.0[role as usize]
    }
}

impl RoleBudget {
    pub(crate) fn new(max_bytes: u64) -> Self {
        Self { max_bytes, share_bytes: max_bytes / SHARE_DIVISOR }
    }

    /// Reduces the shares so that a leader can keep a value of `bytes`, which each read would otherwise load.
    pub(crate) fn admitting(self, bytes: u64) -> Self {
        let Some(rest) = self.max_bytes.checked_sub(bytes) else { return self };
        Self { share_bytes: self.share_bytes.min(rest / 2), ..self }
    }

    /// Returns how much `role` may use, if the others give up all that they have to.
    pub(crate) fn limit(self, role: CopyRole, used: RoleBytes) -> u64 {
        let mut free = self.max_bytes;
        for other in CopyRole::ALL {
            if other < role {
                free = free.saturating_sub(used[other].min(self.share_bytes));
            } else if other > role {
                free = free.saturating_sub(used[other]);
            }
        }
        free.max(self.share_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(used: [u64; 3]) -> [u64; 3] {
        CopyRole::ALL.map(|role| RoleBudget::new(100).limit(role, RoleBytes(used)))
    }

    #[test]
    fn a_role_displaces_the_lower_ones_down_to_their_shares() {
        assert_eq!(limits([30, 30, 40]), [30, 55, 90]);
        assert_eq!(limits([0, 0, 100]), [5, 5, 100]);
        assert_eq!(limits([2, 0, 50]), [50, 48, 98]);
    }

    #[test]
    fn the_shares_make_way_for_a_value_that_fits_without_them() {
        let limit = |bytes| RoleBudget::new(100).admitting(bytes).limit(CopyRole::Leader, RoleBytes([30, 30, 40]));
        assert_eq!([50, 96, 100, 101].map(limit), [90, 96, 100, 90]);
    }
}
