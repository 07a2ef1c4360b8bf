//! Where a run leaves its script: when a node is in a rare situation, a fault or a request hits it at once (pure).
//!
//! A *situation* is a pair: a decision of a node, and the state of its machine. Drawn faults seldom fall into the few
//! milliseconds after a rare decision. So [`Coverage`] counts the situations of all runs of a sweep, and tries one
//! *strike* after the other on each (compare Meng et al., "Greybox fuzzing of distributed systems", 2023). Strikes become
//! a part of the script, which then repeats the run bit for bit.

use std::{collections::BTreeMap, time::Duration};

use super::{Actor, Expect, Fault, FaultKind, Left, Request, RequestKind, Script};
use crate::model::Decision;

/// The pause between strikes that a new situation needs. Each doubling of its count adds as much, so that common
/// situations leave the run to rare ones.
const GAP: Duration = Duration::from_secs(2);
/// How much more often a situation has to occur for each further strike: 57 times for 12 strikes, 3,200 times for 24.
const BACK_OFF: f64 = 1.4;
/// How long a strike lasts: longer than peers need to notice a death.
const LASTS: Duration = Duration::from_secs(4);
/// A node gives up if its actors fail too often, so a script gets no more panics of one node than this.
const PANICS_MAX: usize = 2;

/// What hits a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strike {
    /// It loses its power, and what it has not synced.
    Crash,
    /// It is cut off from all others.
    Cut,
    /// Its process stands still.
    Pause,
    /// It drains.
    Drain,
    /// It has to stop.
    Leave,
    /// Its disk fails.
    DiskFails,
    /// Its disk is full.
    DiskFull,
    /// This actor panics with its next request.
    Panic(Actor),
    /// A client asks it for this, about the key of the decision.
    Ask(RequestKind),
}

const STRIKES: [Strike; 14] = [
    Strike::Crash,
    Strike::Panic(Actor::Registry),
    Strike::Ask(RequestKind::Forget),
    Strike::Drain,
    Strike::Cut,
    Strike::Panic(Actor::Updater),
    Strike::Ask(RequestKind::Update),
    Strike::DiskFails,
    Strike::Pause,
    Strike::Ask(RequestKind::Pin),
    Strike::Panic(Actor::Catalog),
    Strike::Leave,
    Strike::DiskFull,
    Strike::Ask(RequestKind::Get),
];

/// The site of a decision, and the state of the machine.
pub type Situation = (&'static str, &'static str);

/// The situations of all runs so far.
#[derive(Debug, Default)]
pub struct Coverage(BTreeMap<Situation, Counts>);

#[derive(Debug)]
struct Counts {
    seen: u32,
    struck: usize,
    /// The position of its first strike, which differs between situations so that early runs have strikes of all kinds.
    first: usize,
}

impl Coverage {
    /// Counts a situation, and returns the strike that is due, if any. `quiet` is the run's pause so far.
    pub fn meet(&mut self, situation: Situation, quiet: Duration) -> Option<Strike> {
        let first = self.0.len();
        let counts = self.0.entry(situation).or_insert(Counts { seen: 0, struck: 0, first });
        counts.seen = counts.seen.saturating_add(1);
        let is_due = f64::from(counts.seen) >= BACK_OFF.powf(counts.struck as f64);
        if !is_due || quiet < GAP * (1 + counts.seen.ilog2()) {
            return None;
        }
        counts.struck += 1;
        Some(STRIKES[(counts.first + counts.struck) % STRIKES.len()])
    }

    /// The number of different situations.
    #[must_use]
    pub fn situations(&self) -> usize {
        self.0.len()
    }
}

impl Strike {
    /// Adds this strike on the node of `decision` to `script`. Returns whether it fits there.
    pub fn add(self, script: &mut Script, decision: &Decision, at: Duration) -> bool {
        let node = decision.machine.clone();
        let nodes = vec![decision.machine.clone()];
        let kind = match self {
            Self::Crash => FaultKind::Crash { nodes, disk: Left::Synced },
            Self::Cut => FaultKind::cut_off(&node, script.machines(), false),
            Self::Pause => FaultKind::Pause { node },
            Self::Drain => FaultKind::Drain { nodes },
            Self::Leave => FaultKind::Leave { nodes },
            Self::DiskFails => FaultKind::DiskFails { node },
            Self::DiskFull => FaultKind::DiskFull { node },
            Self::Panic(_) if panics(script, &node) >= PANICS_MAX => return false,
            Self::Panic(actor) => FaultKind::LoseRequest { node, actor },
            Self::Ask(what) => {
                let exists = |key: &String| key.strip_prefix("key/").is_some_and(|rest| rest.parse::<usize>().is_ok());
                let Some(key) = decision.key.clone().filter(exists) else { return false };
                script.requests.push(Request { at, node, key, what });
                script.expect = Expect::default();
                return true;
            }
        };
        script.faults.push(Fault { at, lasts: Some(LASTS), kind });
        script.expect = Expect::default();
        true
    }
}

fn panics(script: &Script, of: &str) -> usize {
    use FaultKind::{LoseRequest, Panic};
    let hits = |fault: &&Fault| matches!(&fault.kind, Panic { node, .. } | LoseRequest { node, .. } if node == of);
    script.faults.iter().filter(hits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_situation_meets_every_strike_and_then_ever_fewer() {
        let mut coverage = Coverage::default();
        let mut strikes = |times| (0..times).filter_map(|_| coverage.meet(("a", "serves"), Duration::MAX)).collect();
        let early: Vec<Strike> = strikes(100);
        let late: Vec<Strike> = strikes(100);
        assert!(STRIKES.iter().all(|strike| early.contains(strike)), "{early:?}");
        assert!(late.len() <= 2, "{late:?}");
    }

    #[test]
    fn soon_after_a_strike_only_a_rare_situation_gets_one() {
        let mut coverage = Coverage::default();
        assert!((0..100).all(|_| coverage.meet(("a", "serves"), Duration::ZERO).is_none()));
        assert_eq!(coverage.meet(("a", "serves"), GAP), None);
        assert!(coverage.meet(("a", "leaves"), GAP).is_some());
    }
}
