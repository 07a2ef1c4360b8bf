//! The protocol that gives a key one actor at a time, and moves its state (pure).
//!
//! ```text
//!   old host                      new host                  every other participant
//!   stops the instance,
//!   parks its state
//!      | ------- Offer --------->    |
//!      | <------ Claim ----------    | ------- Claim ------->   |
//!      | ------- Parked(state) ->    | <------ Vacant -------   |
//!      | <------ Release --------    |
//!   drops its copy                starts the instance
//! ```
//!
//! An instance starts only after a claim that every live participant has granted. A participant refuses while it runs
//! the actor or claims it too, so two claims cannot both succeed. This is permission-based mutual exclusion (Ricart
//! and Agrawala, 1981), with retries in place of deferred replies. The ring only says who should claim, so nodes that
//! disagree about it cause a delay and nothing worse.
//!
//! A claim copies the state and only a release deletes it, so every message may be lost or repeated. No timeout counts
//! as a reply: a silent participant is asked until membership declares it dead. If it was only cut off, two instances
//! meet afterwards, and both stop. Unless their states can be merged, the one with the higher fence survives, but not
//! if it is blank.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::key::NodeName;

/// Where an actor belongs, according to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    Here,
    /// On another node, with this version of the actor type.
    At(NodeName, u16),
    /// No node can host it now, but one may soon.
    Undecided,
    /// This node is stopping, and has no successor.
    Nowhere,
}

/// What a stopped instance leaves to its successor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handoff {
    pub(crate) fence: u64,
    /// The version of the actor type that wrote `memory`.
    pub(crate) version: u16,
    pub(crate) memory: Option<Bytes>,
    /// Whether it has started empty in place of a silent host's instance, and has not changed since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_blank: bool,
}

/// A participant's reply to a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Vote {
    /// Granted: it has neither an instance nor state.
    Vacant,
    /// Granted, with the state of an instance that has stopped.
    Parked(Handoff),
    /// Refused for now.
    Busy,
    /// Refused, because the actor stays with another version of its type.
    OtherVersion,
    /// Granted only if another node has state: a silent host may have it, and is within its grace period.
    Awaited,
    /// Granted, although a silent host may still return with the state.
    GivenUp,
}

/// Returns whether a claim has to ask again, because one of the states that it found may have continued from another.
///
/// An instance can take over a state and stop between two votes. None can start after all have granted the claim, so
/// the second round finds only states that are still parked.
pub(crate) fn needs_second_round(votes: &[Vote]) -> bool {
    let is_refused = votes.iter().any(|vote| matches!(vote, Vote::Busy | Vote::OtherVersion));
    let states = votes.iter().filter(|vote| matches!(vote, Vote::Parked(_))).count();
    states > 1 && !is_refused
}

/// The host's reply to an offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// Keep the state until it is released.
    Keep,
    /// The running instance has continued from this state.
    Taken,
    /// An unrelated instance with a higher fence is running, so the state is lost.
    Superseded,
}

/// What decides between a running instance and an offered state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MeetingRule {
    HigherFence,
    /// The instance stops, and the next claim finds both states.
    BothStates,
}

/// What a node does next for a key that has no local instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Collect the votes, and call [`Slot::claimed`].
    Claim,
    /// Ask this node and version to claim the parked state.
    Offer(NodeName, u16, Handoff),
    /// Keep the parked state until something changes.
    Wait,
    /// Report the state as lost.
    Abandon(Handoff),
    /// Forget the key.
    Done,
}

/// The permission to start an instance, once the other copies of its state are released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) fence: u64,
    pub(crate) predecessor: Option<Handoff>,
    /// The other states that were found, best first.
    pub(crate) rivals: Vec<Handoff>,
    /// Whether it starts empty in place of a silent host's instance.
    pub(crate) is_stand_in: bool,
}

/// One node's part in the protocol for one key.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    phase: Phase,
    parked: Option<Handoff>,
    /// Whether another node has state for this one to claim.
    is_offered: bool,
    /// Whether the last start failed. Only a caller or an offer causes another attempt.
    has_failed: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Inactive,
    Claiming,
    /// From the grant until the instance has stopped completely.
    Active {
        fence: u64,
        predecessors: Vec<u64>,
    },
}

impl Slot {
    /// Decides the next step.
    pub(crate) fn next(&mut self, place: &Place, has_callers: bool) -> Step {
        assert_eq!(self.phase, Phase::Inactive, "a key takes one step at a time");
        let is_wanted = std::mem::take(&mut self.is_offered) || has_callers;
        match (place, &self.parked) {
            (Place::Here, parked) if is_wanted || (parked.is_some() && !self.has_failed) => {
                self.phase = Phase::Claiming;
                Step::Claim
            }
            (_, None) => Step::Done,
            (Place::At(node, version), Some(parked)) => Step::Offer(node.clone(), *version, parked.clone()),
            (Place::Here | Place::Undecided, Some(_)) => Step::Wait,
            (Place::Nowhere, Some(_)) => self.parked.take().map_or(Step::Done, Step::Abandon),
        }
    }

    /// Answers another node's claim. `keeps_version`: the claimant has another version, and this one still has a host.
    pub(crate) fn vote(&self, keeps_version: bool) -> Vote {
        match (&self.phase, &self.parked) {
            (Phase::Inactive, None) => Vote::Vacant,
            (Phase::Active { .. }, _) | (_, Some(_)) if keeps_version => Vote::OtherVersion,
            (Phase::Inactive, Some(parked)) => Vote::Parked(parked.clone()),
            (Phase::Claiming | Phase::Active { .. }, _) => Vote::Busy,
        }
    }

    /// Ends a claim with the votes of all other participants. The new fence is above the predecessor's and above those
    /// of earlier milliseconds; `random` separates starts on both sides of a partition.
    pub(crate) fn claimed(&mut self, votes: &[Vote], unix_ms: u64, random: u16) -> Option<Grant> {
        self.phase = Phase::Inactive;
        let mut states: Vec<&Handoff> = self.parked.iter().collect();
        for vote in votes {
            match vote {
                Vote::Vacant | Vote::Awaited | Vote::GivenUp => {}
                Vote::Parked(handoff) => states.push(handoff),
                Vote::Busy | Vote::OtherVersion => return None,
            }
        }
        if states.is_empty() && votes.contains(&Vote::Awaited) {
            return None;
        }
        states.sort_by_key(|state| Reverse((state.memory.is_some() && !state.is_blank, state.fence)));
        states.dedup_by_key(|state| state.fence);
        let predecessors: Vec<u64> = states.iter().map(|state| state.fence).collect();
        let fence = unix_ms.max((predecessors.iter().max().unwrap_or(&0) >> 16) + 1) << 16 | u64::from(random);
        let is_stand_in = states.is_empty() && votes.contains(&Vote::GivenUp);
        let mut states = states.into_iter().cloned();
        let grant = Grant { fence, predecessor: states.next(), rivals: states.collect(), is_stand_in };
        *self = Self { phase: Phase::Active { fence, predecessors }, ..Self::default() };
        Some(grant)
    }

    /// Answers an offer of the state with this fence.
    pub(crate) fn offered(&mut self, offered: u64, rule: MeetingRule) -> Verdict {
        match &self.phase {
            Phase::Active { predecessors, .. } if predecessors.contains(&offered) => Verdict::Taken,
            Phase::Active { fence, .. } if *fence > offered && rule == MeetingRule::HigherFence => Verdict::Superseded,
            _ => {
                self.is_offered = true;
                Verdict::Keep
            }
        }
    }

    /// Returns whether the running instance has to stop, because another state was offered.
    pub(crate) fn has_rival(&self) -> bool {
        self.is_offered
    }

    /// Records that the instance has stopped. Returns state that has lost against a higher fence.
    pub(crate) fn stopped(&mut self, handoff: Option<Handoff>) -> Option<Handoff> {
        self.phase = Phase::Inactive;
        self.park(handoff?)
    }

    /// Records that the instance did not start, and keeps its predecessor's state. The state gets the new fence, so that
    /// a late release cannot delete it.
    pub(crate) fn start_failed(&mut self, grant: Grant) -> Option<Handoff> {
        self.has_failed = true;
        self.stopped(grant.predecessor.map(|handoff| Handoff { fence: grant.fence, ..handoff }))
    }

    /// Removes the parked state if it has this fence.
    pub(crate) fn release(&mut self, fence: u64) -> Option<Handoff> {
        self.parked.take_if(|parked| parked.fence == fence)
    }

    fn park(&mut self, handoff: Handoff) -> Option<Handoff> {
        match &self.parked {
            Some(parked) if parked.fence == handoff.fence => None,
            Some(parked) if parked.fence > handoff.fence => Some(handoff),
            _ => self.parked.replace(handoff),
        }
    }
}
