//! When a failure was caused, and from when on it was inevitable.
//!
//! Most checks know the onset of their violation, which is then taken for the cause. Otherwise the cause is the later of two
//! moments: when the check held last, and when the failure became inevitable. The events of the run may then show that nodes
//! could act only later (`story.rs`).
//!
//! To find the second, what has happened by a moment is kept, and the rest is left to chance, without the
//! faults and requests that the script had planned. If such runs break the same property for the same key, the cause lies
//! before that moment. In the first run and every second one, the present faults end as well: a failure that needs them to go
//! on is not inevitable yet, unless the property is about faults that last.

use std::{num::NonZero, ops::Range, sync::Arc, thread, time::Duration};

use super::{Anew, Options, Watch, run, story};
use crate::model::{Class, Event, Onset, Violation};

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
pub struct Inevitable {
    /// Some moments, in order.
    pub shares: Vec<Share>,
    /// It could still be avoided at the first moment, and not at the second one.
    pub between: (Duration, Duration),
}

/// A run that has failed, and how to examine it.
pub struct Blame<'a> {
    /// The options of the run.
    pub options: &'a Options,
    /// What it has violated.
    pub violation: &'a Violation,
    /// Its events.
    pub story: &'a [Event],
    /// When it has ended.
    pub end: Duration,
    /// The runs from each moment that is tried.
    pub tries: u32,
    /// Is told of each such moment.
    pub tried: &'a dyn Fn(Share),
}

impl Blame<'_> {
    /// The moment at which a node most likely did wrong. Makes runs only if the violation does not tell its onset, and
    /// fewer of them if `inevitable` is known.
    #[must_use]
    pub fn cause(&self, inevitable: Option<&Inevitable>) -> Duration {
        let at = match self.violation.onset {
            Onset::Now => self.end,
            Onset::Since(onset) => onset.min(self.end),
            Onset::Unknown => {
                let held = self.held_last();
                let sought = || search(held..self.end, &[held + EXACT, self.hint()], &mut |at| self.share(at)).between;
                let (before, after) = inevitable.map_or_else(sought, |known| known.between);
                story::first_symptom(self.story, self.violation, held.max((before + after) / 2))
            }
        };
        if self.violation.class == Class::Liveness { story::once_running(self.story, self.violation, at) } else { at }
    }

    /// Finds out when the failure became inevitable, with runs from up to ten moments.
    #[must_use]
    pub fn inevitable(&self) -> Inevitable {
        search(Duration::ZERO..self.end, &[self.hint()], &mut |at| self.share(at))
    }

    /// Most violations of safety follow their cause at once, and the causes of others lie within the script.
    fn hint(&self) -> Duration {
        match self.violation.class {
            Class::Liveness => self.options.script.lasts,
            _ => self.end.saturating_sub(2 * EXACT),
        }
    }

    /// When the check of liveness that has failed held last; zero if that is unknown.
    fn held_last(&self) -> Duration {
        if self.violation.class != Class::Liveness {
            return Duration::ZERO;
        }
        let watch = Watch { key: self.violation.key().map(Into::into), ..Watch::default() };
        let watched = run(&Options { watch: Some(watch), ..self.options.clone() });
        match watched.violation.map(|violation| violation.onset) {
            Some(Onset::Since(held)) if held < self.end => held,
            _ => Duration::ZERO,
        }
    }

    /// Makes the runs from one moment on.
    fn share(&self, at: Duration) -> Share {
        let Self { violation, end, tries, .. } = *self;
        let horizon = if violation.class == Class::Liveness { Duration::MAX } else { end + HORIZON };
        let mut options = self.options.clone();
        options.own.always.push(("the run is before its horizon".into(), Arc::new(move |seen| seen.now < horizon)));
        let may_heal = violation.class != Class::Safety || !DURING_FAULTS.contains(&violation.property);
        let fails = |seed: u32| {
            let anew = Anew { at, seed: seed.into(), heals: may_heal && seed.is_multiple_of(2) };
            let outcome = run(&Options { anew: Some(anew), ..options.clone() });
            let is_same = |found: Violation| found.is_like(violation) && found.key() == violation.key();
            outcome.virtual_time < horizon && outcome.violation.is_some_and(is_same)
        };
        let share = Share { at, failed: failures(tries, &fails), of: tries };
        (self.tried)(share);
        share
    }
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

/// Bisects `moments`, at whose end the run has failed, and begins with `hints`. `share` makes runs from a moment on.
fn search(moments: Range<Duration>, hints: &[Duration], share: &mut dyn FnMut(Duration) -> Share) -> Inevitable {
    let mut shares = Vec::new();
    let mut before = moments.start;
    let mut after = moments.end;
    while after > before + EXACT {
        let hint = hints.iter().find(|hint| before < **hint && **hint < after);
        let middle = share(hint.copied().unwrap_or((before + after) / 2));
        *if middle.is_inevitable() { &mut after } else { &mut before } = middle.at;
        shares.push(middle);
    }
    shares.sort_by_key(|share| share.at);
    Inevitable { shares, between: (before, after) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_moment_is_found_at_which_a_failure_becomes_inevitable() {
        for (cause_ms, end_ms) in [(0, 10_000), (7_300, 60_000), (59_900, 60_000), (31_000, 200_000)] {
            let cause = Duration::from_millis(cause_ms);
            let mut runs = 0;
            let found = search(Duration::ZERO..Duration::from_millis(end_ms), &[Duration::from_secs(59)], &mut |at| {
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
