//! Simulation tests for programs that embed nodes. Runs your own provider, workload and properties
//! under seeded faults, from an ordinary test.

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
/// If the environment variable `DATAD_SIM_SEED` is set, only that seed runs.
///
/// # Panics
/// Panics if a property is violated or a condition is never reached. For a violation, the message
/// explains how to reproduce it.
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
    assert!(missed.is_empty(), "no seed in {seeds:?} reached these conditions: {missed:?}");
}

/// A simulation with a custom provider.
///
/// Each start of a node creates a new provider. It must answer `has` without waiting for I/O,
/// spawn no threads, and use only tokio's clock. It must store persistent data on
/// [`Place::disk`] or in [`Place::files`].
pub struct Simulation {
    seed: u64,
    script: Script,
    data: custom::Own,
    own: Own,
}

impl Simulation {
    /// Creates a one-minute run of five machines with this seed's faults. `make` is called at every
    /// start of a node.
    #[must_use]
    pub fn new(seed: u64, make: impl Fn(Place) -> Arc<dyn Provider> + Send + Sync + 'static) -> Self {
        let script = draw(seed, &Shape::default());
        let make = Arc::new(make);
        let judge = Arc::new(|_: &Key, _: &Bytes| true);
        let data = custom::Own { keys: Vec::new(), make, judge, volatile: false };
        Self { seed, script, data, own: Own::default() }
    }

    /// Sets the cluster size and the duration, and regenerates the script.
    #[must_use]
    pub fn shape(mut self, nodes: usize, lasts: Duration) -> Self {
        self.script = draw(self.seed, &Shape { nodes, lasts, ..Shape::default() });
        self
    }

    /// Replaces the generated script with your own.
    #[must_use]
    pub fn script(mut self, script: Script) -> Self {
        self.script = script;
        self
    }

    /// Sets the keys that clients request. The provider must be able to fetch them.
    #[must_use]
    pub fn keys(mut self, keys: impl IntoIterator<Item = Key>) -> Self {
        self.data.keys = keys.into_iter().collect();
        self
    }

    /// Declares that the provider keeps its keys in memory only. Otherwise, losing a key in a restart is a
    /// violation.
    #[must_use]
    pub fn volatile(mut self) -> Self {
        self.data.volatile = true;
        self
    }

    /// Sets the check that a response body is correct for its key. By default, every body
    /// is accepted.
    #[must_use]
    pub fn judge(mut self, judge: impl Fn(&Key, &Bytes) -> bool + Send + Sync + 'static) -> Self {
        self.data.judge = Arc::new(judge);
        self
    }

    /// Sets a workload that runs alongside each node, from its start until the node stops or the faults
    /// end. The closure gets the zero-based machine index and the node's handle. A panic is a
    /// violation. The workload may read and update keys. Put pins and forgets in the script, so that the
    /// checks can account for them.
    #[must_use]
    pub fn workload<F>(mut self, workload: impl Fn(usize, Client) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.own.program.workload = Some(Arc::new(move |machine, client| Box::pin(workload(machine, client))));
        self
    }

    /// Customizes each node that has a provider before it starts, for example to add
    /// [handlers](datad_gossip::provider::Handlers) and [actors](datad_gossip::KeyActor).
    #[must_use]
    pub fn nodes(mut self, equip: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Self {
        self.own.program.equip = Some(Arc::new(equip));
        self
    }

    /// Adds an invariant, which is checked ten times per simulated second.
    #[must_use]
    pub fn always(mut self, name: &str, holds: impl Fn(&Snapshot) -> bool + Send + Sync + 'static) -> Self {
        self.own.always.push((name.to_owned(), Arc::new(holds)));
        self
    }

    /// Adds a condition that at least one run must reach, or else [`sweep`] fails.
    /// [`Outcome::reached`] lists the conditions that a run reached.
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

    /// Runs the simulation, and panics if a property is violated. The message gives the violation, the
    /// timeline page, the script, and the command to reproduce it. If `DATAD_SIM_SHRINK` is set, the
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
