//! The smallest script with which a run still fails.

use std::sync::Arc;

use super::{Options, run_with};
use crate::{
    cluster::rng,
    env::Application,
    model::Violation,
    script::{Script, draw, shrink},
};

/// Makes the script of a run that ends with this violation smaller, as long as the same property is violated.
/// Tells `tried` the smallest script so far after every run, of which there may be hundreds.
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
    let mut smallest = script.clone();
    let mut fails = |script: &Script| {
        let outcome = run_with(&Options { script: Arc::new(script.clone()), ..options.clone() }, application);
        let same = outcome
            .violation
            .is_some_and(|found| found.is_like(violation) && found.panic_site() == violation.panic_site());
        if same {
            smallest = script.clone();
        }
        tried(&smallest);
        same
    };
    let mut small = shrink::shrink(script, &mut fails);
    small.seed = Some(options.seed);
    small.name = format!("seed-{}", options.seed);
    small.about = violation.to_string();
    small
}
