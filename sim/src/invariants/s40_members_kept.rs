//! 40: a restart forgets no member, and does not renew the pause after a mass failure.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{MemberState, View, admin::Status, config::NodeConfig, key::NodeName};

use crate::model::Violation;

/// A serving node has saved a change within this time.
pub(crate) const SAVED: Duration = Duration::from_secs(3);

/// The members that one machine's node has listed while it served, over all its runs.
#[derive(Debug, Default)]
pub(crate) struct Listed(BTreeMap<NodeName, Period>);

/// The time during which a member was listed in one state.
#[derive(Debug)]
struct Period {
    state: (bool, u64),
    first: Duration,
    last: Duration,
    /// The longest part of it without a restart.
    longest: Duration,
    resumed: Duration,
}

impl Listed {
    /// Checks and notes the view of a serving node. `may_go` tells whether a member may have been removed or drained.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        view: &View,
        may_go: impl Fn(&NodeName) -> bool,
    ) -> Result<(), Violation> {
        for (name, period) in &self.0 {
            if view.member(name).is_none() && period.longest >= SAVED && !may_go(name) {
                return Err(Violation::safety(
                    40,
                    format!("{} lost {name} from its member list in a restart", view.me()),
                ));
            }
        }
        for member in view.members().filter(|member| !member.observer) {
            let state = (member.state.is_alive(), member.incarnation);
            let new = || Period { state, first: now, last: now, longest: Duration::ZERO, resumed: now };
            let period = self.0.entry(member.name.clone()).or_insert_with(new);
            if period.state != state {
                *period = new();
            }
            if now > period.last + Duration::from_secs(1) {
                period.resumed = now;
            }
            period.last = now;
            period.longest = period.longest.max(now - period.resumed);
        }
        Ok(())
    }

    /// Checks the status that the node with this view gave at `asked`.
    pub(crate) fn check_pause(
        &self,
        view: &View,
        asked: Duration,
        status: &Status,
        config: &NodeConfig,
    ) -> Result<(), Violation> {
        let is_old = |period: &Period| {
            period.longest > config.repair_delay + SAVED && asked > period.first + config.mass_failure_pause + SAVED
        };
        let lost = || view.members().filter(|member| matches!(member.state, MemberState::Dead | MemberState::Away));
        let is_current = self.0.values().all(|period| period.resumed < asked);
        if status.repairs_paused.is_some()
            && is_current
            && lost().all(|member| self.0.get(&member.name).is_some_and(is_old))
        {
            return Err(Violation::safety(
                40,
                format!("{} has not resumed repairs, although mass_failure_pause has elapsed", view.me()),
            ));
        }
        Ok(())
    }
}
