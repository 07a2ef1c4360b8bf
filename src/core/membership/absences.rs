//! What a node announces about its [stalls](super::stalls), and how the others read that (pure).
//!
//! A node that steps aside stops hosting at once, and retreats from the group of each cache and actor type:
//!
//! | state | the others |
//! | --- | --- |
//! | *handing over*: it still holds actors, or invalidations that they lack | ask it as before, however long that takes |
//! | *absent*: it holds nothing | leave it out |
//!
//! A node counts how often it has returned from an absence, and the count is part of the group's digest. So a member with the same digest
//! has seen the node's return, and no delayed gossip can make it skip the node afterwards.

use std::collections::BTreeSet;

use super::{
    capabilities::Capability,
    hosted::ServiceId,
    stalls::STALLING,
    view::{Member, View},
};

const STALLS: &str = "stalls:";
const RETURNS: &str = "returns:";
const ABSENT: &str = "absent";

/// How a node is absent from one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// It holds nothing.
    Clean,
    /// Only release 0.7.0 announces this, in place of handing over. Its actors count as those of a silent host, as long as the
    /// participant with this fingerprint stays.
    Paused { witness: u64 },
}

/// This node's announcements.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Absences {
    stalls: u8,
    is_aside: bool,
    absent: BTreeSet<ServiceId>,
    returns: u64,
}

impl Absences {
    /// Takes in the latest decision. A node that is not aside is absent nowhere.
    pub(crate) fn set_stalls(&mut self, stalls: u8, is_aside: bool) {
        self.stalls = stalls;
        self.is_aside = is_aside;
        if !is_aside && !self.absent.is_empty() {
            self.absent.clear();
            self.returns += 1;
        }
    }

    /// Begins or ends the absence from one group. Returns whether that is a change.
    pub(crate) fn set_absent(&mut self, service: &ServiceId, is_absent: bool) -> bool {
        if is_absent {
            return self.is_aside && self.absent.insert(service.clone());
        }
        let has_returned = self.absent.remove(service);
        self.returns += u64::from(has_returned);
        has_returned
    }

    pub(crate) fn is_absent(&self, service: &ServiceId) -> bool {
        self.absent.contains(service)
    }

    /// Lists the capabilities that say all this, and whether the application lets the node host.
    pub(crate) fn capabilities(&self, is_hosting: bool) -> Vec<String> {
        let flags = [
            (Capability::NO_ACTORS, self.is_aside || !is_hosting),
            (Capability::ASIDE, self.is_aside),
            (Capability::WOULD_HOST, self.is_aside && is_hosting),
        ];
        let mut all = Vec::from_iter(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.0.to_owned()));
        for (prefix, number) in [(STALLS, self.stalls.into()), (RETURNS, self.returns)] {
            if number > 0 {
                all.push(format!("{prefix}{number}"));
            }
        }
        all.extend(self.absent.iter().map(|service| prefix(ABSENT, service)));
        all
    }
}

fn prefix(kind: &str, service: &ServiceId) -> String {
    format!("{kind}:{service}:").replace('/', ":")
}

impl Member {
    /// Returns whether it has stalled so often that it leaves its actors and caches to the other members. It comes back by itself.
    #[must_use]
    pub fn is_aside(&self) -> bool {
        self.capabilities.has(Capability::ASIDE)
    }

    /// Returns whether it has actors or caches, and its process has stalled repeatedly shortly before it was last heard of.
    #[must_use]
    pub fn is_stalling(&self) -> bool {
        self.stalls() >= STALLING.into()
    }

    pub(super) fn stalls(&self) -> u64 {
        self.capabilities.number(STALLS).unwrap_or(0)
    }

    /// Returns how many of its absences have ended.
    pub(crate) fn returns(&self) -> u64 {
        self.capabilities.number(RETURNS).unwrap_or(0)
    }

    /// Returns what it announces about the group of `service`.
    pub(crate) fn absence(&self, service: &ServiceId) -> Option<Absence> {
        if self.capabilities.has(Capability(&prefix(ABSENT, service))) {
            return Some(Absence::Clean);
        }
        self.capabilities.number(&prefix("paused", service)).map(|witness| Absence::Paused { witness })
    }
}

impl View {
    /// Returns whether this node announces that it is aside.
    pub(crate) fn is_aside(&self) -> bool {
        self.member(self.me()).is_some_and(Member::is_aside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::MemberState;

    fn announced(absences: &Absences) -> Member {
        let view = View::example(&[(MemberState::Serving, &absences.capabilities(true).join(","))]);
        view.member(view.me()).unwrap().clone()
    }

    #[test]
    fn a_node_is_absent_only_while_it_is_aside_and_each_return_is_counted() {
        let service = ServiceId { name: "cache/a".to_owned(), version: 1 };
        let mut absences = Absences::default();
        assert!(!absences.set_absent(&service, true));
        assert_eq!(absences.capabilities(true), [""; 0]);

        absences.set_stalls(3, true);
        assert!(absences.set_absent(&service, true));
        let member = announced(&absences);
        assert!(member.is_stalling() && member.absence(&service) == Some(Absence::Clean));
        assert_eq!((member.returns(), member.services().count()), (0, 0));

        absences.set_absent(&service, false);
        absences.set_absent(&service, true);
        absences.set_stalls(0, false);
        let member = announced(&absences);
        assert!(!member.is_aside() && member.absence(&service).is_none());
        assert_eq!(member.returns(), 2);
    }
}
