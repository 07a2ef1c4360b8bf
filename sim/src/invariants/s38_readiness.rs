//! 38: a node is ready only with the pins of the members that it reaches, a former member also becomes ready alone, and
//! no other node makes it unready.

use std::time::Duration;

use datad_gossip::{
    config::NodeConfig,
    key::{Key, NodeName},
};

use crate::model::Violation;

/// Rounds of gossip within which a former member is ready: it may wait for its seeds, and then for a ledger.
const ROUNDS: u32 = 150;

/// What is known about a node that is neither stopping nor draining.
pub(crate) struct Readiness<'a> {
    pub(crate) name: &'a NodeName,
    pub(crate) is_ready: bool,
    /// Whether this process has been ready before.
    pub(crate) was_ready: bool,
    /// For how long it has been running, if it is a former member with its disk.
    pub(crate) former_member_for: Option<Duration>,
    /// A pin that it lacks, although a member within its reach has had it all the time.
    pub(crate) missed_pin: Option<Key>,
}

impl Readiness<'_> {
    pub(crate) fn check(self, config: &NodeConfig) -> Result<(), Violation> {
        let is_overdue = self.former_member_for.is_some_and(|time| time > config.profile.gossip_interval * ROUNDS);
        let wrong = match (self.is_ready, self.missed_pin) {
            (false, _) if self.was_ready => "went from ready to not ready".to_owned(),
            (false, _) if is_overdue && config.expect_members <= 1 => {
                "did not become ready in time after a restart".to_owned()
            }
            (true, Some(key)) => format!("became ready before it received the pin of {key}"),
            _ => return Ok(()),
        };
        Err(Violation::safety(38, format!("{} {wrong}", self.name)))
    }
}
