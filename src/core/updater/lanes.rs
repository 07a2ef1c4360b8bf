//! Assigns each update to a [`Lane`], and records how long updates wait there (pure).
//!
//! Invariants: a key is in at most one lane. No lane runs more updates than it has slots. A download that turns out to be
//! large moves as soon as the large lane has room, and is never paused or restarted for that.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    fair_scheduler::{FairScheduler, Origin, Priority},
    flights::Work,
    shares::{Limit, Shares},
};
use crate::{config::NodeConfig, key::Key, provider::Lane, world::Resources};

/// A larger download leaves the small lane. Up to this size, downloads are buffered in memory.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// A client's wait for a slot is reported from this length on, and for this long afterwards.
const NOTABLE_WAIT: Duration = Duration::from_secs(1);
const BOTTLENECK_TTL: Duration = Duration::from_secs(600);

/// The load of one lane on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LaneStatus {
    /// The lane.
    pub lane: Lane,
    /// How many updates it can run at once.
    pub slots: usize,
    /// Updates that hold a slot.
    pub running: usize,
    /// Updates that wait for a slot or for their origin's limits.
    pub queued: usize,
    /// Updates that have started.
    pub started: u64,
    /// The total time that those had spent queued, in milliseconds.
    pub queued_ms: u64,
}

/// A limit that has made a client wait. This is also a wire type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bottleneck {
    pub(crate) lane: Lane,
    pub(crate) limit: Limit,
    pub(crate) key: Key,
    pub(crate) waited: Duration,
    /// Whether the client still waits.
    pub(crate) is_current: bool,
}

#[derive(Debug)]
struct LaneState {
    scheduler: FairScheduler,
    started: u64,
    queued: Duration,
    /// The last one, and when it was seen.
    bottleneck: Option<(Bottleneck, Duration)>,
}

/// The schedulers of all lanes.
#[derive(Debug)]
pub(crate) struct Lanes {
    /// Indexed by [`Lane`].
    lanes: [LaneState; Lane::ALL.len()],
    /// Also has the keys that are [set aside](Self::set_aside).
    keys: BTreeMap<Key, Lane>,
}

/// Returns the lane of `work` on a key whose first fetch starts in `first`.
pub(crate) fn lane_for(first: Lane, work: &Work) -> Lane {
    match (first, work) {
        (Lane::Updaters, _) => first,
        _ if !work.may_ask_origin() => Lane::Copy,
        (Lane::Process, Work::Refresh { .. }) => Lane::ProcessUpdate,
        _ => first,
    }
}

impl Lanes {
    pub(crate) fn new(config: &NodeConfig, machine: Resources) -> Self {
        let lanes = Lane::ALL.map(|lane| {
            let scheduler = FairScheduler::new(Shares::of(lane, config, machine), config.fetch_stall_timeout);
            LaneState { scheduler, started: 0, queued: Duration::ZERO, bottleneck: None }
        });
        Self { lanes, keys: BTreeMap::new() }
    }

    /// Queues `key`, or moves it if its work has changed.
    pub(crate) fn queue(&mut self, now: Duration, key: &Key, lane: Lane, origin: Origin, priority: Priority) {
        if let Some(before) = self.keys.insert(key.clone(), lane).filter(|before| *before != lane) {
            self.lanes[before as usize].scheduler.leave(now, key);
        }
        self.lanes[lane as usize].scheduler.queue(key, origin, priority);
    }

    /// Returns a key that may start now.
    pub(crate) fn next(&self, now: Duration) -> Option<Key> {
        self.lanes.iter().find_map(|lane| lane.scheduler.next(now)).cloned()
    }

    /// Returns the scheduler that has `key`. Schedulers ignore keys that they do not know.
    pub(crate) fn of(&mut self, key: &Key) -> &mut FairScheduler {
        &mut self.state_of(key).scheduler
    }

    /// Gives a slot to a new update that was requested at `since`.
    pub(crate) fn start(&mut self, now: Duration, key: &Key, since: Duration) {
        let lane = self.state_of(key);
        lane.scheduler.start(now, key);
        lane.started += 1;
        lane.queued += now.saturating_sub(since);
    }

    /// Records that the running update of `key` has announced or received `bytes`.
    pub(crate) fn sized(&mut self, now: Duration, key: &Key, bytes: u64) {
        let lanes = self.lanes.get_disjoint_mut([Lane::Small as usize, Lane::Large as usize]);
        let [small, large] = lanes.expect("these lanes differ");
        if bytes > SMALL_BYTES_MAX && large.scheduler.take_over(now, key, &mut small.scheduler) {
            self.keys.insert(key.clone(), Lane::Large);
        }
    }

    /// Takes `key` from its scheduler while it waits for something other than a slot.
    pub(crate) fn set_aside(&mut self, now: Duration, key: &Key) {
        self.of(key).leave(now, key);
    }

    /// Removes a finished or abandoned update.
    pub(crate) fn leave(&mut self, now: Duration, key: &Key) {
        self.set_aside(now, key);
        self.keys.remove(key);
    }

    /// Returns how long all running updates of `origin` have been idle, if it has any.
    pub(crate) fn idle_time(&self, now: Duration, origin: &Origin) -> Option<Duration> {
        let last_progress = self.lanes.iter().filter_map(|lane| lane.scheduler.last_progress(origin)).max()?;
        Some(now.saturating_sub(last_progress))
    }

    /// Returns the updates to preempt, at most one in each lane.
    pub(crate) fn to_preempt(&self, now: Duration) -> Vec<Key> {
        self.lanes.iter().filter_map(|lane| lane.scheduler.to_preempt(now)).cloned().collect()
    }

    /// Finds the longest wait in each lane. `awaited` has the queued keys that clients wait for, and since when.
    pub(crate) fn note_waits<'k>(&mut self, now: Duration, awaited: impl Iterator<Item = (&'k Key, Duration)>) {
        for lane in &mut self.lanes {
            lane.bottleneck.take_if(|(_, seen)| now > *seen + BOTTLENECK_TTL);
            if let Some((last, _)) = &mut lane.bottleneck {
                last.is_current = false;
            }
        }
        for (key, since) in awaited.filter(|(_, since)| now >= *since + NOTABLE_WAIT) {
            let Some(&lane) = self.keys.get(key) else { continue };
            let state = &mut self.lanes[lane as usize];
            let waited = now - since;
            if state.bottleneck.as_ref().is_none_or(|(last, _)| !last.is_current || last.waited < waited) {
                let limit = state.scheduler.limit_of(now, key).unwrap_or(Limit::Configured);
                state.bottleneck = Some((Bottleneck { lane, limit, key: key.clone(), waited, is_current: true }, now));
            }
        }
    }

    /// Returns the limits that have recently made clients wait.
    pub(crate) fn bottlenecks(&self) -> Vec<Bottleneck> {
        self.lanes.iter().filter_map(|lane| Some(lane.bottleneck.clone()?.0)).collect()
    }

    pub(crate) fn statuses(&self) -> Vec<LaneStatus> {
        let status = |(lane, state): (Lane, &LaneState)| {
            let (slots, running) = state.scheduler.load();
            let queued = self.keys.values().filter(|own| **own == lane).count() - running;
            let queued_ms = state.queued.as_millis().try_into().unwrap_or(u64::MAX);
            LaneStatus { lane, slots, running, queued, started: state.started, queued_ms }
        };
        Lane::ALL.into_iter().zip(&self.lanes).map(status).collect()
    }

    fn state_of(&mut self, key: &Key) -> &mut LaneState {
        &mut self.lanes[self.keys.get(key).copied().unwrap_or(Lane::Updaters) as usize]
    }
}
