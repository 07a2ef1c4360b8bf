//! Decides when a node that keeps stalling steps aside, and when it comes back (pure).
//!
//! A stalling member is alive often enough to keep its actors, and each of its returns ends the others' leases. So it leaves its actors
//! and caches to them, and uses those as an observer does. [`Absences`](super::Absences) is what it announces meanwhile.
//!
//! ```text
//!                 three stalls, beside a punctual member              no such member stays
//!   taking part  ---------------------------------------->  aside  ------------------------>  needed
//!        ^                                                    |                                 |
//!        +------------------- a quiet period -----------------+---------------------------------+
//! ```
//!
//! The cause may be the load itself, such as one hot actor, and then moves to the substitute. A node that is needed again therefore
//! stays for as long as it stalls. Otherwise the actors would go round for ever.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::view::{Member, MemberState, View};
use crate::config::Profile;

/// With this many stalls in a series, a member is not punctual. A single one may be a suspension.
pub(super) const STALLING: u8 = 2;
/// With this many, it steps aside. By then, equally busy members have announced their own first one.
const STEPS_ASIDE: u8 = 3;
/// Stalls form a series while they take up at least 1 / `SHARE_PARTS` of the time.
const SHARE_PARTS: u32 = 15;
/// The stalls of a series are less than this many rounds apart: a minute in a data centre.
const SERIES_ROUNDS_MAX: u32 = 300;
/// A node steps aside only within this many rounds after a stall. Later, the cause may have moved to another member.
const DECISION_ROUNDS: u32 = 10;
/// After this many rounds without a stall, a node believes that the others are as silent as they seem.
const TRUST_ROUNDS: u32 = 50;
/// How many rounds without a stall a node needs before it comes back. The number doubles each time that the node steps aside again.
const QUIET_ROUNDS: u32 = 150;
/// The quiet period thus grows from 30 s to at most 16 minutes in a data centre.
const DOUBLINGS_MAX: u32 = 5;

/// Who can do this node's work, according to its view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Substitute {
    /// A serving member has all its types, and has not stalled recently.
    Ready,
    /// One stays that is good enough for a node that is aside already.
    Staying,
    /// All members with its types seem dead. A stalling node cannot tell whether they are.
    Silent,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    TakingPart,
    Aside,
    Needed,
}

/// The stalls of this node. Times are on any monotonic clock.
#[derive(Debug)]
pub(crate) struct Stalls {
    interval: Duration,
    /// The stalls of the current series, up to [`STEPS_ASIDE`].
    count: u8,
    series_end: Duration,
    /// The latest stall, or the moment at which the node was needed.
    quiet_since: Duration,
    stage: Stage,
    /// How often the node has stepped aside since its last long quiet time.
    episodes: u32,
}

impl Substitute {
    pub(crate) fn in_view(view: &View) -> Self {
        let Some(me) = view.member(view.me()) else { return Self::None };
        let others = view.members().filter(|member| member.name != me.name && can_replace(member, me));
        let (alive, gone): (Vec<&Member>, Vec<&Member>) = others.partition(|member| member.state.is_alive());
        let is_ready = |it: &&Member| it.state == MemberState::Serving && it.stalls() == 0 && !it.is_aside();
        let stays = |it: &&Member| view.is_staying(&it.name) && !it.is_stalling() && !it.is_aside();
        if alive.iter().any(is_ready) {
            Self::Ready
        } else if alive.iter().any(stays) {
            Self::Staying
        } else if alive.is_empty() && gone.iter().any(|member| member.state == MemberState::Dead) {
            Self::Silent
        } else {
            Self::None
        }
    }
}

fn can_replace(member: &Member, me: &Member) -> bool {
    member.is_eligible() && me.services().all(|(name, version)| member.versions_of(name).contains(&version))
}

impl Stalls {
    pub(crate) fn new(profile: &Profile) -> Self {
        Self {
            interval: profile.gossip_interval,
            count: 0,
            series_end: Duration::ZERO,
            quiet_since: Duration::ZERO,
            stage: Stage::TakingPart,
            episodes: 0,
        }
    }

    /// Records the start of a round, and the length of the stall that it ends. A punctual node does not call `substitute`.
    pub(crate) fn start_round(
        &mut self,
        now: Duration,
        stall: Option<Duration>,
        substitute: impl FnOnce() -> Substitute,
    ) {
        if let Some(length) = stall {
            self.count = (self.count + 1).min(STEPS_ASIDE);
            let pause_max = (length * (SHARE_PARTS - 1)).min(self.interval * SERIES_ROUNDS_MAX);
            self.series_end = self.series_end.max(now + pause_max);
            self.quiet_since = now;
        }
        if now >= self.series_end {
            self.count = 0;
        }
        let quiet_for = now.saturating_sub(self.quiet_since);
        if quiet_for >= self.quiet_period_after(DOUBLINGS_MAX + 1) {
            self.episodes = 0;
        }
        let is_still_stalling = self.count >= STEPS_ASIDE && quiet_for < self.interval * DECISION_ROUNDS;
        let has_recovered = self.count == 0 && quiet_for >= self.quiet_period();
        match self.stage {
            Stage::Aside | Stage::Needed if has_recovered => self.stage = Stage::TakingPart,
            Stage::TakingPart if is_still_stalling => self.consider_stepping_aside(substitute()),
            Stage::Aside => self.consider_returning(now, substitute()),
            Stage::TakingPart | Stage::Needed => {}
        }
    }

    pub(crate) fn count(&self) -> u8 {
        self.count
    }

    pub(crate) fn is_aside(&self) -> bool {
        self.stage == Stage::Aside
    }

    /// Returns how long the node has to run without a stall to come back, at the least.
    pub(crate) fn quiet_period(&self) -> Duration {
        self.quiet_period_after(self.episodes.saturating_sub(1).min(DOUBLINGS_MAX))
    }

    fn consider_stepping_aside(&mut self, substitute: Substitute) {
        if substitute == Substitute::Ready {
            self.stage = Stage::Aside;
            self.episodes = self.episodes.saturating_add(1);
        }
    }

    fn consider_returning(&mut self, now: Duration, substitute: Substitute) {
        let trusts_view = now >= self.quiet_since + self.interval * TRUST_ROUNDS;
        if substitute == Substitute::None || (substitute == Substitute::Silent && trusts_view) {
            self.stage = Stage::Needed;
            self.quiet_since = now;
        }
    }

    fn quiet_period_after(&self, relapses: u32) -> Duration {
        self.interval * (QUIET_ROUNDS << relapses)
    }
}
