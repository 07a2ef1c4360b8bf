//! The smallest script with which a run still fails.
//!
//! Any change of the code gives a seed other timings. So a script that fails only with its own seed would soon pass with the bug still
//! in. The result has to fail on most of the other seeds on which the original does.

use std::sync::Arc;

use super::{Options, run_with};
use crate::{
    cluster::rng,
    env::Application,
    model::Violation,
    script::{Script, draw, shrink},
};

/// How many seeds after the failing one a script is tried with.
const OTHER_SEEDS: u64 = 5;

/// Makes the script of a run that ends with this violation smaller, as long as the same property is violated.
/// Tells `tried` the smallest script so far after every step, of which there may be hundreds. The result's `about` says on how many seeds it fails.
#[must_use]
pub fn smallest(options: &Options, violation: &Violation, tried: &mut dyn FnMut(&Script)) -> Script {
    smallest_with(options, None, violation, tried)
}

/// Like [`smallest`], for the run of an application.
pub(crate) fn smallest_with(
    options: &Options,
    application: Option<&Application>,
    violation: &Violation,
    tried: &mut dyn FnMut(&Script),
) -> Script {
    let mut script = Script::clone(&options.script);
    draw::expand(&mut rng(options.seed, 1), &mut script);
    let fails = |script: &Script, seed| {
        let outcome = run_with(&Options { seed, script: Arc::new(script.clone()), ..options.clone() }, application);
        outcome.violation.is_some_and(|found| found.is_like(violation) && found.panic_site() == violation.panic_site())
    };
    let Shrunk { script: mut small, failures, original_failures } =
        shrink_for_seeds(script, options.seed, &fails, tried);
    small.seed = Some(options.seed);
    small.name = format!("seed-{}", options.seed);
    let seeds = OTHER_SEEDS + 1;
    small.about =
        format!("{violation} (it fails on {failures} of {seeds} seeds, and the original on {original_failures})");
    small
}

/// A script, and on how many seeds it and its original fail. Both numbers include the first seed.
struct Shrunk {
    script: Script,
    failures: usize,
    original_failures: usize,
}

fn shrink_for_seeds(
    original: Script,
    seed: u64,
    fails: &dyn Fn(&Script, u64) -> bool,
    tried: &mut dyn FnMut(&Script),
) -> Shrunk {
    let others = || (1..=OTHER_SEEDS).map(|distance| seed.wrapping_add(distance));
    let count = |script: &Script, enough| others().filter(|other| fails(script, *other)).take(enough).count();
    let of_original = count(&original, usize::MAX);
    let needed = (2 * of_original).div_ceil(3);
    // One run for each step is usually enough.
    let mut script = shrink_while(original.clone(), &|script| fails(script, seed), tried);
    let mut of_small = count(&script, usize::MAX);
    if of_small < needed {
        script = shrink_while(original, &|script| fails(script, seed) && count(script, needed) == needed, tried);
        of_small = count(&script, usize::MAX);
    }
    Shrunk { script, failures: of_small + 1, original_failures: of_original + 1 }
}

fn shrink_while(script: Script, fails: &dyn Fn(&Script) -> bool, tried: &mut dyn FnMut(&Script)) -> Script {
    let mut smallest = script.clone();
    shrink::shrink(script, &mut |script| {
        let has_failed = fails(script);
        if has_failed {
            smallest = script.clone();
        }
        tried(&smallest);
        has_failed
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_stays_if_only_the_first_seed_fails_without_it() {
        let pauses =
            ["n1", "n2", "n3"].map(|node| format!("{{ at = '1s', for = '1s', kind = 'pause', node = '{node}' }}"));
        let script =
            Script::parse(&format!("lasts = '9s'\ncluster = {{ nodes = 3 }}\nfault = [{}]", pauses.join(","))).unwrap();
        let [cause, amplifier, _] = script.faults.clone().try_into().unwrap();
        let shrunk = |other_seeds_fail: bool| {
            let fails = |script: &Script, seed| {
                script.faults.contains(&cause)
                    && (seed == 7 || (other_seeds_fail && script.faults.contains(&amplifier)))
            };
            let shrunk = shrink_for_seeds(script.clone(), 7, &fails, &mut |_| {});
            (shrunk.script.faults.len(), shrunk.failures, shrunk.original_failures)
        };
        assert_eq!([true, false].map(shrunk), [(2, 6, 6), (1, 1, 1)]);
    }
}
