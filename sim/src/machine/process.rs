//! A process: a separate runtime that runs up to a moment, stands still, or is gone with everything
//! in it.

use std::{sync::Arc, time::Duration};

use tokio::{
    runtime::{Builder, RngSeed, Runtime},
    task::JoinHandle,
};

use super::{
    blocking::BlockingPool,
    panics,
    running::{Turn, run_as},
    wall_clock::WallClock,
    world::Skew,
};
use crate::model::Clock;

/// One process of one machine.
#[derive(Debug)]
pub struct Process {
    blocking: BlockingPool,
    runtime: Runtime,
    /// The machine that it runs on.
    machine: Arc<str>,
    clock: Clock,
    wall_clock: WallClock,
    /// How far it has run.
    at: Duration,
    /// The number of faults that stop it.
    stops: u32,
    /// For a slow process, the time between two moments at which it runs.
    every: Option<Duration>,
}

impl Process {
    /// Begins a process of `machine` at this moment.
    #[must_use]
    pub fn start(machine: &str, seed: u64, clock: Clock, now: Duration) -> Self {
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true).rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()));
        let blocking = BlockingPool::install(&mut builder, seed);
        let runtime = builder.build().expect("a runtime without I/O needs nothing");
        let wall_clock = WallClock { clock: clock.clone(), skew_ms: Skew::default() };
        let mut process = Self {
            blocking,
            runtime,
            wall_clock,
            machine: machine.into(),
            clock,
            at: Duration::ZERO,
            stops: 0,
            every: None,
        };
        process.jump(now);
        process
    }

    /// Gives it the wall clock of its machine.
    pub(crate) fn with_skew(mut self, skew: Skew) -> Self {
        self.wall_clock.skew_ms = skew;
        self
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        Turn::of(&self.machine, || {
            let output = self.wall_clock.during(|| self.runtime.block_on(future));
            // A slow process is never idle.
            self.blocking.run();
            output
        })
    }

    /// Runs everything that is due up to `at`, or nothing if the process stands still.
    pub fn run(&mut self, at: Duration) {
        if self.stops > 0 || self.every.is_some_and(|every| at < self.at + every) {
            return;
        }
        if self.every.is_some() {
            self.jump(at);
        }
        let until = self.clock.instant(at);
        run_as(&self.machine, &self.clock, || {
            self.block_on(async move { tokio::time::sleep_until(until).await });
        });
        self.at = at;
    }

    /// Time passes at once, as for a process that was stopped: all timers that were due meanwhile
    /// are late.
    fn jump(&mut self, at: Duration) {
        let passed = at.saturating_sub(self.at);
        self.block_on(tokio::time::advance(passed));
        self.at = at;
    }

    /// Stops it. Stops add up.
    pub fn stop(&mut self) {
        self.stops += 1;
    }

    /// Removes one stop.
    pub fn go_on(&mut self, now: Duration) {
        self.stops = self.stops.saturating_sub(1);
        if self.stops == 0 {
            self.jump(now);
        }
    }

    /// Makes it slow, or, with `None`, as fast as usual.
    pub fn set_every(&mut self, every: Option<Duration>, now: Duration) {
        if every.is_none() && self.stops == 0 {
            self.jump(now);
        }
        self.every = every;
    }

    /// Whether it runs as it should.
    #[must_use]
    pub fn is_well(&self) -> bool {
        self.stops == 0 && self.every.is_none()
    }

    /// Spawns a task in it, which runs when the process does.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }

    /// Calls `what` at once, with the process's clock, timers and randomness, but without letting
    /// any time pass.
    pub fn within<T>(&self, what: impl FnOnce() -> T) -> T {
        self.block_on(async { what() })
    }

    /// Ends it. `remains` and its tasks are dropped within its runtime, because their destructors may need one.
    pub(crate) fn kill<T>(self, remains: T) {
        self.within(|| panics::discard(remains));
        drop(self.blocking);
        Turn::of(&self.machine, || self.wall_clock.during(|| panics::discard(self.runtime)));
    }

    /// The number of tasks that have not ended.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.runtime.metrics().num_alive_tasks()
    }
}
