//! From when on a failure was inevitable: what has happened by a moment is kept, and the rest is left to chance, without the
//! faults and requests that the script had planned. If such runs break the same property for the same key, the cause lies
//! before that moment. In the first run and every second one, the present faults end as well: a failure that needs them to go
//! on is not inevitable yet, unless the property is about faults that last.

use std::{num::NonZero, sync::Arc, thread, time::Duration};

use super::{Anew, Options, Outcome, run};
use crate::model::{Class, Violation};

/// A violation of safety that comes this much later than the one to explain is another one.
const HORIZON: Duration = Duration::from_secs(5);
/// The properties of safety about what nodes do while faults last. To end the faults would hide a violation until its deadline.
const DURING_FAULTS: [u8; 4] = [13, 19, 21, 31];
/// How exactly the moment is found.
const EXACT: Duration = Duration::from_millis(500);

/// How many runs fail that are left to chance from a moment on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// The moment.
    pub at: Duration,
    /// Runs that fail in the same way.
    pub failed: u32,
    /// All of them.
    pub of: u32,
}

impl Share {
    fn is_inevitable(self) -> bool {
        4 * self.failed >= 3 * self.of
    }
}

/// When a failure became inevitable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blame {
    /// Some moments, in order.
    pub shares: Vec<Share>,
    /// It could still be avoided at the first moment, and not at the second one.
    pub between: (Duration, Duration),
}

/// Finds out when the failure of `whole`, a run with these options, became inevitable. Makes `tries` runs from each of
/// up to ten moments, and tells `tried` of each moment.
#[must_use]
pub fn blame(
    options: &Options,
    whole: &Outcome,
    violation: &Violation,
    tries: u32,
    tried: &mut dyn FnMut(Share),
) -> Blame {
    let horizon = if violation.class == Class::Liveness { Duration::MAX } else { whole.virtual_time + HORIZON };
    let mut options = options.clone();
    options.own.always.push(("the run is before its horizon".into(), Arc::new(move |seen| seen.now < horizon)));
    let may_heal = violation.class != Class::Safety || !DURING_FAULTS.contains(&violation.property);
    let fails = |at, seed: u64| {
        let outcome = run(&Options {
            anew: Some(Anew { at, seed, heals: may_heal && seed.is_multiple_of(2) }),
            ..options.clone()
        });
        let is_same = |found: Violation| found.is_like(violation) && found.key() == violation.key();
        outcome.virtual_time < horizon && outcome.violation.is_some_and(is_same)
    };
    // Most violations of safety follow their cause at once, and the causes of others lie within the script.
    let hint = match violation.class {
        Class::Liveness => options.script.lasts,
        _ => whole.virtual_time.saturating_sub(2 * EXACT),
    };
    search(whole.virtual_time, hint, &mut |at| {
        let share = Share { at, failed: failures(tries, &|seed| fails(at, seed.into())), of: tries };
        tried(share);
        share
    })
}

/// For how many of this number of seeds a run fails.
fn failures(of: u32, fails: &(impl Fn(u32) -> bool + Sync)) -> u32 {
    let jobs = thread::available_parallelism().map_or(1, NonZero::get) as u32;
    thread::scope(|scope| {
        let runs = (0..jobs)
            .map(|job| scope.spawn(move || (job..of).step_by(jobs as usize).filter(|seed| fails(*seed)).count()));
        let runs: Vec<_> = runs.collect();
        runs.into_iter().map(|run| run.join().expect("runs catch the panics of nodes") as u32).sum()
    })
}

/// Bisects the moments up to `end`, when the run has failed, and begins with `hint`. `share` makes runs from a moment on.
fn search(end: Duration, hint: Duration, share: &mut dyn FnMut(Duration) -> Share) -> Blame {
    let (mut shares, mut before, mut after) = (Vec::new(), Duration::ZERO, end);
    while after > before + EXACT {
        let middle = share(if shares.is_empty() && hint < end { hint } else { (before + after) / 2 });
        *if middle.is_inevitable() { &mut after } else { &mut before } = middle.at;
        shares.push(middle);
    }
    shares.sort_by_key(|share| share.at);
    Blame { shares, between: (before, after) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_moment_is_found_at_which_a_failure_becomes_inevitable() {
        for (cause_ms, end_ms) in [(0, 10_000), (7_300, 60_000), (59_900, 60_000), (31_000, 200_000)] {
            let (cause, mut runs) = (Duration::from_millis(cause_ms), 0);
            let found = search(Duration::from_millis(end_ms), Duration::from_secs(59), &mut |at| {
                let of = 8;
                runs += of;
                // It also fails by another chance, now and then.
                Share { at, failed: if at >= cause { of } else { of / 4 }, of }
            });
            let (before, after) = found.between;
            assert!(before <= cause && cause <= after && after - before <= EXACT, "{cause:?}: {before:?} to {after:?}");
            assert!(runs <= 72, "{runs} runs");
            assert!(found.shares.is_sorted_by_key(|share| share.at));
        }
    }
}
