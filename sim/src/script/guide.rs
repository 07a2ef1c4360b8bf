//! Chooses the seeds with which few runs show much: next comes the one whose script has the most pairs of things that were
//! seldom together before.
//!
//! A defect seldom needs more than two things at once (Kuhn, Wallace and Gallo, "Software fault interactions and
//! implications for software testing", 2004), and a script is drawn in a thousandth of the time in which it runs. So the
//! best of many is taken, as in Cohen et al., "The AETG system", 1997.
//!
//! Pairs do not show the settings and moments that a subject is about. So the first runs have one of the broad subjects each,
//! and the next ones one of the staged scripts each.

use std::{
    collections::{BTreeSet, HashMap},
    ops::RangeFrom,
    time::Duration,
};

use super::{
    Fault, FaultKind, Script,
    draw::{BROAD, Shape, Topics, staged, subject_of, with_topics},
};

/// Of how many scripts one is chosen.
const CANDIDATES: usize = 100;
/// Among how many seeds the candidates are sought: small clusters do not have all subjects.
const SOUGHT: usize = 5_000;
/// A fault that begins so soon after another one meets what that has caused.
const NEAR: Duration = Duration::from_secs(6);
/// A fault that begins after this much time without one meets a cluster of which all promises are demanded.
const QUIET: Duration = Duration::from_secs(12);

/// Seeds in the order in which to run them; the same at every call.
#[derive(Debug)]
pub struct Guide {
    shape: Shape,
    seeds: RangeFrom<u64>,
    /// How many of the chosen scripts have each pair, and each topic.
    had: HashMap<String, u32>,
    /// A seed for each staged script.
    staged: Vec<u64>,
    runs: usize,
}

impl Guide {
    /// Chooses among the seeds from `first` on, whose scripts have this shape.
    #[must_use]
    pub fn new(first: u64, shape: Shape) -> Self {
        Self { shape, seeds: first.., had: HashMap::new(), staged: staged::seeds(first), runs: 0 }
    }

    /// What a script shows that others did not, for the time that it takes: scripts with many things run longer.
    fn worth(&self, (script, topics): &(Script, Topics)) -> f64 {
        let rarity = |thing: &str| 1.0 / f64::from(1 + self.had.get(thing).copied().unwrap_or_default());
        let pairs = pairs(script, *topics);
        let novelty = pairs.iter().map(|pair| rarity(pair)).sum::<f64>() / (pairs.len() as f64).sqrt();
        novelty * topics.names().iter().map(|topic| rarity(topic)).sum::<f64>()
    }

    /// The best of the next candidates that `fit`.
    fn best(&mut self, fit: impl FnMut(&u64) -> bool) -> Option<u64> {
        let seeds = self.seeds.by_ref().take(SOUGHT).filter(|seed| !self.staged.contains(seed));
        let seeds = seeds.filter(fit).take(CANDIDATES);
        let candidates: Vec<_> = seeds.map(|seed| (seed, with_topics(seed, &self.shape))).collect();
        let rated = candidates.iter().map(|(seed, drawn)| (self.worth(drawn), *seed, drawn));
        let (_, best, (script, topics)) = rated.max_by(|one, other| one.0.total_cmp(&other.0))?;
        for thing in pairs(script, *topics).into_iter().chain(topics.names()) {
            *self.had.entry(thing).or_default() += 1;
        }
        Some(best)
    }
}

impl Iterator for Guide {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let shape = self.shape;
        let planned = match BROAD.get(self.runs) {
            Some(subject) => self.best(|seed| subject_of(*seed, &shape) == *subject),
            None => self.staged.get(self.runs - BROAD.len()).copied(),
        };
        self.runs += 1;
        planned.or_else(|| self.best(|_| true)).inspect(|seed| tracing::debug!(run = self.runs, seed, "chosen"))
    }
}

/// The faults that hit a quiet cluster.
fn alone(script: &Script) -> impl Iterator<Item = &Fault> {
    let harms = || script.faults.iter().filter(|fault| !matches!(fault.kind, FaultKind::Change { .. }));
    harms().filter(move |fault| {
        let disturbs =
            |other: &Fault| other.at < fault.at && fault.at < other.at + other.lasts.unwrap_or_default() + QUIET;
        fault.at >= QUIET && !harms().any(disturbs)
    })
}

/// Each two things that a script has, and each two kinds of faults that meet.
fn pairs(script: &Script, topics: Topics) -> Vec<String> {
    let things = things(script, topics);
    let both =
        things.iter().flat_map(|one| things.range::<String, _>(one..).map(move |other| format!("{one}, {other}")));
    let meets = |first: &Fault, then: &Fault| {
        let until = first.at + first.lasts.unwrap_or_default().max(NEAR);
        first != then && (first.at..until).contains(&then.at)
    };
    let met = script.faults.iter().flat_map(|first| {
        let later = script.faults.iter().filter(move |then| meets(first, then));
        later.map(move |then| format!("{} then {}", first.kind.name(), then.kind.name()))
    });
    both.chain(met.collect::<BTreeSet<String>>()).collect()
}

/// What a script has: its topics, its kinds of faults and of requests, and what is special of its cluster and data.
fn things(script: &Script, topics: Topics) -> BTreeSet<String> {
    let alone = alone(script).map(|fault| format!("{} alone", fault.kind.name()));
    let faults = script.faults.iter().map(|fault| fault.kind.name().to_owned());
    let requests = script.requests.iter().map(|request| format!("{:?}", request.what));
    let tables = [toml::Table::try_from(&script.cluster), toml::Table::try_from(&script.data)];
    let is_set = |value: &toml::Value| !matches!(value.to_string().trim_matches('"'), "0" | "0s" | "false");
    let settings = tables.into_iter().flatten().flatten().map(|(name, value)| format!("{name}: {}", is_set(&value)));
    let node = [format!("{} replicas", script.node.replicas), format!("{} updaters", script.node.updaters)];
    faults.chain(alone).chain(requests).chain(settings).chain(node).chain(topics.names()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chosen_scripts_have_more_pairs_than_the_next_ones_and_are_the_same_each_time() {
        let shape = Shape::default();
        let pairs_of = |seeds: &[u64]| {
            let drawn = seeds.iter().map(|seed| with_topics(*seed, &shape));
            drawn.flat_map(|(script, topics)| pairs(&script, topics)).collect::<BTreeSet<_>>().len()
        };
        let chosen: Vec<u64> = Guide::new(1, shape).take(4).collect();
        let guided = pairs_of(&chosen);
        let plain = pairs_of(&[1, 2, 3, 4]);
        assert!(guided * 4 > plain * 5, "{guided} and {plain}");
        assert_eq!(chosen, Guide::new(1, shape).take(4).collect::<Vec<_>>());
    }

    #[test]
    fn the_first_runs_have_most_episodes_and_all_staged_scripts_and_no_seed_twice() {
        let shape = Shape { dense: true, ..Shape::default() };
        let chosen: BTreeSet<u64> = Guide::new(20, shape).take(11).collect();
        let topics: Vec<Topics> = chosen.iter().map(|seed| with_topics(*seed, &shape).1).collect();
        let episodes: BTreeSet<&str> = topics.iter().filter_map(|topics| topics.episodes).flatten().collect();
        let names: BTreeSet<String> = topics.iter().flat_map(|topics| topics.names()).collect();
        assert_eq!(chosen.len(), 11);
        assert!(episodes.len() >= 8, "{episodes:?}");
        assert_eq!(names.iter().filter(|name| name.starts_with("Staged")).count(), 7, "{names:?}");
        assert!(BROAD.iter().all(|subject| chosen.iter().any(|seed| subject_of(*seed, &shape) == *subject)));
    }

    #[test]
    fn a_cluster_that_is_too_small_for_some_subjects_gets_others() {
        assert_eq!(Guide::new(1, Shape { nodes: 2, ..Shape::default() }).take(4).count(), 4);
    }
}
