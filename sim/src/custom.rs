//! For programs that embed nodes: your own provider, workload and properties under the faults of a
//! seed, from an ordinary test.

use std::{collections::BTreeSet, future::Future, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use datad_gossip::{Client, NodeBuilder, key::Key, provider::Provider};

pub use crate::data::custom::Place;
use crate::{
    data::custom,
    explain,
    model::Snapshot,
    run::{Options, Outcome, own::Own, run},
    script::{
        Script,
        draw::{Shape, draw},
    },
};

/// Checks the simulation of every seed in this range, and that each condition of
/// [`Simulation::sometimes`] is reached in at least one of them.
///
/// With the variable `DATAD_SIM_SEED`, only that seed runs.
///
/// # Panics
/// A property does not hold, with everything that is needed to see it again, or a condition is never
/// reached.
pub fn sweep(seeds: Range<u64>, simulation: impl Fn(u64) -> Simulation) {
    if let Some(seed) = explain::chosen_seed() {
        simulation(seed).check();
        return;
    }
    let mut named = BTreeSet::new();
    let mut reached = BTreeSet::new();
    for seed in seeds.clone() {
        let simulation = simulation(seed);
        named.extend(simulation.own.sometimes.iter().map(|(name, _)| name.clone()));
        reached.extend(simulation.check().reached);
    }
    let missed: Vec<&String> = named.difference(&reached).collect();
    assert!(missed.is_empty(), "no seed of {seeds:?} reaches this: {missed:?}");
}

/// A run with a provider of your own.
///
/// A provider lives for one start of one node. It answers `has` without waiting for input or output,
/// uses no thread and no clock but tokio's, and keeps what has to survive its process on
/// [`Place::disk`] or in [`Place::files`].
pub struct Simulation {
    seed: u64,
    script: Script,
    data: custom::Own,
    own: Own,
}

impl Simulation {
    /// A run of five machines for a minute with the faults of this seed. `make` is called at every
    /// start of a node.
    #[must_use]
    pub fn new(seed: u64, make: impl Fn(Place) -> Arc<dyn Provider> + Send + Sync + 'static) -> Self {
        let script = draw(seed, &Shape::default());
        let make = Arc::new(make);
        let judge = Arc::new(|_: &Key, _: &Bytes| true);
        let data = custom::Own { keys: Vec::new(), make, judge, volatile: false };
        Self { seed, script, data, own: Own::default() }
    }

    /// Another size of cluster or another length; the script is drawn anew.
    #[must_use]
    pub fn shape(mut self, nodes: usize, lasts: Duration) -> Self {
        self.script = draw(self.seed, &Shape { nodes, lasts, ..Shape::default() });
        self
    }

    /// Your own script instead of a drawn one.
    #[must_use]
    pub fn script(mut self, script: Script) -> Self {
        self.script = script;
        self
    }

    /// Keys that can be fetched, which the requests use.
    #[must_use]
    pub fn keys(mut self, keys: impl IntoIterator<Item = Key>) -> Self {
        self.data.keys = keys.into_iter().collect();
        self
    }

    /// The provider keeps its keys in memory only. Without this, a key that it lacks after a restart is a
    /// violation.
    #[must_use]
    pub fn volatile(mut self) -> Self {
        self.data.volatile = true;
        self
    }

    /// Decides whether an answer with these bytes is right for the key. Without it, every answer
    /// is.
    #[must_use]
    pub fn judge(mut self, judge: impl Fn(&Key, &Bytes) -> bool + Send + Sync + 'static) -> Self {
        self.data.judge = Arc::new(judge);
        self
    }

    /// What your program does beside each node, from its start until the node ends or the faults are
    /// over. The closure gets the number of the machine, from 0, and the node's handle. A panic is a
    /// violation. It may read and update keys; pins and forgets belong into the script, so that the run
    /// knows them.
    #[must_use]
    pub fn workload<F>(mut self, workload: impl Fn(usize, Client) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.own.program.workload = Some(Arc::new(move |machine, client| Box::pin(workload(machine, client))));
        self
    }

    /// What your program adds to the node of each machine with a provider before it starts, such as its
    /// [handlers](datad_gossip::provider::Handlers) and [actors](datad_gossip::KeyActor).
    #[must_use]
    pub fn nodes(mut self, equip: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Self {
        self.own.program.equip = Some(Arc::new(equip));
        self
    }

    /// A property that holds all the time, checked ten times a second.
    #[must_use]
    pub fn always(mut self, name: &str, holds: impl Fn(&Snapshot) -> bool + Send + Sync + 'static) -> Self {
        self.own.always.push((name.to_owned(), Arc::new(holds)));
        self
    }

    /// A situation that runs have to reach, so that they test anything: [`sweep`] fails if none of them
    /// does, and [`Outcome::reached`] names those that were.
    #[must_use]
    pub fn sometimes(mut self, name: &str, reached: impl Fn(&Snapshot) -> bool + Send + Sync + 'static) -> Self {
        self.own.sometimes.push((name.to_owned(), Arc::new(reached)));
        self
    }

    /// Runs the simulation.
    #[must_use]
    pub fn run(&self) -> Outcome {
        run(&self.options())
    }

    /// Runs the simulation, and panics if a property does not hold. The message names the violation, the
    /// run as a web page, its script, and how to repeat it. With the variable `DATAD_SIM_SHRINK`, the
    /// script is the smallest one found that still fails, which takes hundreds of runs.
    ///
    /// # Panics
    /// A property does not hold.
    pub fn check(&self) -> Outcome {
        let outcome = self.run();
        if let Some(violation) = &outcome.violation {
            panic!("{}\n{}", outcome.line(), explain::failure(self.options(), None, violation));
        }
        outcome
    }

    fn options(&self) -> Options {
        let mut script = self.script.clone();
        // Requests name the keys of the built-in data: `key/3` becomes the fourth of these keys.
        let named = |name: &str| -> Option<String> {
            let number: usize = name.strip_prefix("key/")?.parse().ok()?;
            self.data.keys.get(number % self.data.keys.len().max(1)).map(ToString::to_string)
        };
        for request in script.requests.iter_mut() {
            if let Some(name) = named(&request.key) {
                request.key = name;
            }
        }
        // The nodes have the user's handlers and actors, not those that such requests need.
        script.requests.retain(|request| !request.key.starts_with("missing/") && !request.what.is_to_program());
        let mut options = Options::new(self.seed, script);
        options.own = Own { data: Some(self.data.clone()), ..self.own.clone() };
        options
    }
}
