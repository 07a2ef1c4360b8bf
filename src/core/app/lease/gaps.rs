//! Detects *gaps*: pauses of a member's process that are so long that its peers may have declared it dead.
//!
//! A member that runs only for moments may get no heartbeat out. So two shorter gaps in a row count too, but only once: its peers then
//! hear that it is late, and give it more time.

use std::time::Duration;

use crate::config::Profile;

/// For about this long after its last gap, a member announces that it is late.
const LATE_FOR: Duration = Duration::from_secs(10);

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Gaps {
    lease_length: Duration,
    last_run: Duration,
    pace: Pace,
}

/// Whether the member has had short gaps, of at least half a lease. Each variant's time is the end of the latest one.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(test, derive(Hash))]
enum Pace {
    Punctual,
    Late(Duration),
    /// Two short gaps in a row have already counted as a gap, so further short ones do not.
    KnownLate(Duration),
}

impl Gaps {
    pub(super) fn new(now: Duration, profile: &Profile) -> Self {
        // Half the silence after which a member is declared dead, but longer than the time between renewals.
        let lease_length = profile.gossip_interval * (profile.phi_threshold as u32 / 2).max(2);
        Self { lease_length, last_run: now, pace: Pace::Punctual }
    }

    /// Records that the member runs. Returns whether this ends a gap that counts. With etcd, short gaps never count, because a member's
    /// liveness does not depend on its gossip heartbeats.
    pub(super) fn notice(&mut self, now: Duration, has_etcd: bool) -> bool {
        let before = std::mem::replace(&mut self.last_run, now);
        let is_short_gap = !has_etcd && now >= before + self.lease_length / 2;
        let is_second = is_short_gap && matches!(self.pace, Pace::Late(_)) && self.has_just_woken(before);
        self.pace = match self.pace {
            Pace::KnownLate(_) if is_short_gap => Pace::KnownLate(now),
            _ if is_second => Pace::KnownLate(now),
            _ if is_short_gap => Pace::Late(now),
            Pace::Late(woke) | Pace::KnownLate(woke) if now >= woke + LATE_FOR => Pace::Punctual,
            pace => pace,
        };
        is_second || now >= before + self.lease_length
    }

    pub(super) fn last_run(&self) -> Duration {
        self.last_run
    }

    /// Returns when the next gap would count.
    pub(super) fn lease_end(&self, now: Duration) -> Duration {
        now + if self.has_just_woken(now) { self.lease_length / 2 } else { self.lease_length }
    }

    /// Returns whether the member has hardly run between its latest gap and `time`.
    fn has_just_woken(&self, time: Duration) -> bool {
        matches!(self.pace, Pace::Late(woke) | Pace::KnownLate(woke) if time < woke + self.lease_length / 8)
    }
}
