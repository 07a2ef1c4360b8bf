//! The eviction policy (pure): which copies may go, in which order, and which are worth making in a full cache.
//!
//! All copies of a node are in one order of [`Value`]. The lowest goes first:
//!
//! 1. surplus copies;
//! 2. replicas of keys that are rarely read;
//! 3. keys that were read once, except for the newest, so that a scan displaces only itself (as in S3-FIFO);
//! 4. all others, by their [rate of reads](super::reads). A replica counts half, because its key stays cached without it.
//!
//! Views differ, so a decision is only a proposal: another owner has to vouch for a replica, and the [`LastCopyRule`] may
//! require the origin to confirm a last copy.

use std::{cmp::Reverse, time::Duration};

use super::{
    plan::{Action, PlanInput},
    promises::PromisedTo,
    reads::Reads,
};
use crate::{config::LastCopies, core::registry::HolderState, key::Key};

/// The reads after which a key can have replicas in a full cache.
const READS_FOR_REPLICAS: u32 = 3;
/// One in this many held keys may be a new one that waits for its second read.
const PROBATION_SHARE: usize = 10;
/// How long an eviction shows what a handed-off key would displace.
const DISPLACED_TTL: Duration = Duration::from_secs(10);

/// Why a copy may be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionReason {
    /// All owners have the key, and this node is not an owner.
    Surplus,
    /// The key is not pinned, and another owner holds it.
    Replica,
    /// No other owner holds the key, and its [`LastCopyRule`] lets it go.
    LastCopy,
}

/// What it takes to evict the last copy of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastCopyRule {
    Keep,
    /// The origin has to confirm that it has the key.
    Confirm,
    Drop,
}

/// The facts about a key that decide its [`LastCopyRule`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastCopyInput {
    pub(crate) is_pinned: bool,
    /// See [`Provider::is_disposable`](crate::provider::Provider::is_disposable).
    pub(crate) is_disposable: bool,
    pub(crate) is_origin_failing: bool,
    /// Whether a member that is down may return with another copy.
    pub(crate) dead_have_it: bool,
}

impl LastCopyInput {
    pub(crate) fn rule(self, setting: LastCopies) -> LastCopyRule {
        match setting {
            _ if self.is_pinned => LastCopyRule::Keep,
            LastCopies::Keep => LastCopyRule::Keep,
            LastCopies::Drop => LastCopyRule::Drop,
            _ if self.is_origin_failing => LastCopyRule::Keep,
            LastCopies::Evict if self.dead_have_it => LastCopyRule::Keep,
            LastCopies::Auto if self.is_disposable => LastCopyRule::Drop,
            LastCopies::Auto | LastCopies::Evict => LastCopyRule::Confirm,
        }
    }
}

impl PlanInput<'_> {
    /// Returns why this node may evict its copy, if it may. `promised` says who relies on that copy.
    pub(crate) fn eviction_reason(
        &self,
        is_pinned: bool,
        last_copy: LastCopyRule,
        promised: Option<PromisedTo>,
    ) -> Option<EvictionReason> {
        if self.action() == Action::Trim {
            return promised.is_none().then_some(EvictionReason::Surplus);
        }
        if is_pinned || !self.scanned || !self.state_of(self.me).is_some_and(HolderState::is_there) {
            return None;
        }
        let others = || self.holders.iter().filter(|(name, state)| name != self.me && *state != HolderState::Failed);
        if others().any(|(name, state)| *state == HolderState::Ready && self.owners.contains(name)) {
            // Owners may have promised each other. The last by name goes ahead, because the others keep their word.
            let is_free = promised.is_none_or(|to| to == PromisedTo::Owner && others().all(|(name, _)| name < self.me));
            return is_free.then_some(EvictionReason::Replica);
        }
        // A promise has served its purpose once no other copy is left. A holder that is not ready may need this copy.
        let is_needed = others().any(|(_, state)| promised.is_some() || *state != HolderState::Ready);
        (last_copy != LastCopyRule::Keep && !is_needed).then_some(EvictionReason::LastCopy)
    }
}

/// The worth of a copy; see the module documentation. The numbers are rates of reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Surplus(u64),
    ColdReplica(u64),
    ReadOnce(u64),
    InDemand(u64),
}

impl Value {
    pub(crate) fn of(now: Duration, reason: EvictionReason, reads: Reads) -> Self {
        let rate = reads.rate(now);
        match reason {
            EvictionReason::Surplus => Self::Surplus(rate),
            EvictionReason::Replica if reads.count() < READS_FOR_REPLICAS => Self::ColdReplica(rate),
            EvictionReason::Replica => Self::InDemand(rate / 2),
            EvictionReason::LastCopy if reads.count() <= 1 => Self::ReadOnce(rate),
            EvictionReason::LastCopy => Self::InDemand(rate),
        }
    }
}

/// A copy that may be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) key: Key,
    pub(crate) reason: EvictionReason,
    pub(crate) reads: Reads,
}

impl Candidate {
    fn value(&self, now: Duration) -> Value {
        Value::of(now, self.reason, self.reads)
    }
}

/// Returns the `count` least valuable candidates of a node with `held` keys, in eviction order.
pub(crate) fn victims(now: Duration, candidates: Vec<Candidate>, held: usize, count: usize) -> Vec<Candidate> {
    let ranked =
        candidates.into_iter().enumerate().map(|(at, one)| ((one.value(now), Reverse(one.reads.idle(now)), at), one));
    let (mut once, mut ranked): (Vec<_>, Vec<_>) =
        ranked.partition(|((value, ..), _)| matches!(value, Value::ReadOnce(_)));
    let old = once.len().saturating_sub(held / PROBATION_SHARE);
    move_lowest_first(&mut once, old);
    for ((value, ..), one) in &mut once[old..] {
        *value = Value::InDemand(one.reads.rate(now));
    }
    ranked.append(&mut once);
    move_lowest_first(&mut ranked, count);
    ranked.truncate(count);
    ranked.sort_unstable_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, one)| one).collect()
}

/// Moves the `count` lowest ranks to the front, in linear time.
fn move_lowest_first<R: Ord + Copy>(ranked: &mut [(R, Candidate)], count: usize) {
    if count < ranked.len() {
        ranked.select_nth_unstable_by_key(count, |(rank, _)| *rank);
    }
}

/// What this node has evicted. A new copy has to be worth more, or it would be the next to go.
#[derive(Debug, Default)]
pub(crate) struct Evicted {
    /// The most valuable victim. Its value fades with time, like that of any key that is not read.
    best: Option<Candidate>,
    latest: Option<(Duration, Candidate)>,
    retention: Option<Duration>,
}

impl Evicted {
    pub(crate) fn record(&mut self, now: Duration, victim: &Candidate) {
        if self.best.as_ref().is_none_or(|best| best.value(now) < victim.value(now)) {
            self.best = Some(victim.clone());
        }
        self.latest = Some((now, victim.clone()));
        if victim.reason == EvictionReason::LastCopy {
            let idle = victim.reads.idle(now);
            self.retention = Some(self.retention.map_or(idle, |mean| (mean * 31 + idle) / 32));
        }
    }

    /// Returns whether a key deserves a replica here. The margin keeps it from being copied and evicted in turns.
    pub(crate) fn admits_replica(&self, now: Duration, reads: Reads) -> bool {
        let Value::InDemand(rate) = Value::of(now, EvictionReason::Replica, reads) else { return false };
        self.best.as_ref().is_none_or(|best| Value::InDemand(rate / 4 * 3) > best.value(now))
    }

    /// Returns whether the last copy on a draining node is worth more than what it would displace here.
    pub(crate) fn admits_handoff(&self, now: Duration, reads: Reads) -> bool {
        let displaced = self.latest.as_ref().filter(|(at, _)| now < *at + DISPLACED_TTL);
        displaced.is_none_or(|(_, victim)| Value::of(now, EvictionReason::LastCopy, reads) > victim.value(now))
    }

    /// Returns how long the recently evicted last copies had been unread, on average.
    pub(crate) fn retention(&self) -> Option<Duration> {
        self.retention
    }
}

#[cfg(test)]
mod tests;
