//! The file descriptor budget.
//!
//! Client connections, served files and subprocesses all use descriptors. A node that runs out cannot write anything,
//! so clients and subprocesses are limited to leave a reserve for sockets, the catalog log and fetches.
//!
//! **The binary budgets file descriptors**, since the library does not own the process. Idle connections yield to new
//! ones, or they could lock out the operator.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Reserved for the node itself: runtime, sockets, locks, the catalog's log.
const RESERVED: u64 = 36;
/// The lanes of updates grow with the limit, so they get a third of what exceeds this range's start, up to its end.
const FOR_LANES: std::ops::Range<u64> = 256..16_384;
/// Per git request: both ends of its pipes, the process handle, and two pack cache files.
const PER_EXCHANGE: u64 = 11;
/// Per client: the connection and the file being served.
const PER_CONNECTION: u64 = 2;
/// The default limits of the gateway and the git provider.
const CONNECTIONS_MAX: u64 = 16_384;
const EXCHANGES_MAX: u64 = 64;
/// `OPEN_MAX` of macOS, which may refuse a higher soft limit although it reports no hard one.
const FALLBACK_FILES: u64 = 10_240;

/// Concurrency limits that fit the descriptor limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Budget {
    /// Client connections.
    pub(super) connections: usize,
    /// Requests that run git.
    pub(super) exchanges: usize,
}

/// Raises the soft limit on open files to the hard limit. Best effort: the budget adapts to any limit.
pub(super) fn raise() {
    raise_with(getrlimit(Resource::Nofile), |limit| setrlimit(Resource::Nofile, limit).is_ok());
}

fn raise_with(Rlimit { current, maximum }: Rlimit, mut set: impl FnMut(Rlimit) -> bool) {
    let is_raised = set(Rlimit { current: maximum, maximum });
    if !is_raised && current.is_some_and(|files| files < FALLBACK_FILES) {
        set(Rlimit { current: Some(FALLBACK_FILES), maximum });
    }
}

/// Returns the budget for the current limit.
pub(super) fn shares() -> Budget {
    budget_for(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
}

fn budget_for(files: u64) -> Budget {
    let rest = files.saturating_sub(RESERVED + files.min(FOR_LANES.end).saturating_sub(FOR_LANES.start) / 3);
    let exchanges = (rest / 4 / PER_EXCHANGE).clamp(1, EXCHANGES_MAX);
    let connections = (rest.saturating_sub(exchanges * PER_EXCHANGE) / PER_CONNECTION).clamp(4, CONNECTIONS_MAX);
    let number = |count: u64| usize::try_from(count).expect("bounded above");
    Budget { connections: number(connections), exchanges: number(exchanges) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_that_refuses_no_limit_gets_a_finite_one() {
        for (before, expected) in [(256, FALLBACK_FILES), (50_000, 50_000)] {
            let mut files = before;
            raise_with(Rlimit { current: Some(before), maximum: None }, |limit| {
                files = limit.current.unwrap_or(files);
                limit.current.is_some()
            });
            assert_eq!(files, expected);
        }
    }

    #[test]
    fn the_shares_leave_the_node_its_reserve() {
        for files in [64, 100, 256, 1_024, 4_096, 20_000] {
            let Budget { connections, exchanges } = budget_for(files);
            let taken = connections as u64 * PER_CONNECTION + exchanges as u64 * PER_EXCHANGE;
            assert!(taken + RESERVED <= files, "{files}");
            assert!(connections >= 4 && exchanges >= 1);
        }
        let plenty = Budget { connections: 16_384, exchanges: 64 };
        assert_eq!((budget_for(1 << 20), budget_for(u64::MAX)), (plenty, plenty));
        assert_eq!(budget_for(0), Budget { connections: 4, exchanges: 1 });
    }

    #[test]
    fn the_limit_of_this_process_is_raised_to_the_highest_allowed() {
        let before = getrlimit(Resource::Nofile);
        let lower = before.maximum.map_or(256, |maximum| maximum.min(256));
        setrlimit(Resource::Nofile, Rlimit { current: Some(lower), ..before }).unwrap();
        raise();
        assert_eq!(getrlimit(Resource::Nofile).current, before.maximum);
    }
}
