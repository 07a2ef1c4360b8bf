//! Runs the closures of `spawn_blocking` in a repeatable order.
//!
//! tokio can only run them on a thread of their own. So a process has at most one such thread, which waits at its start. Once the
//! machine has nothing else to do, it lets that thread run all queued closures, and waits until it has ended. The two never run at once.

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::runtime::Builder;

use super::{entropy, panics};

/// The turns of a machine and its blocking thread.
#[derive(Debug, Default)]
struct Turns {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    thread: Thread,
    /// The seed of the next thread.
    seed: u64,
    panics: Vec<String>,
    /// Whether the process has ended, and gives no more turns.
    has_ended: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Thread {
    #[default]
    None,
    Waiting,
    Running,
}

/// Lets the thread end with its process. It has to be dropped before the runtime, which waits for that.
#[derive(Debug)]
pub(super) struct BlockingPool(Arc<Turns>);

impl BlockingPool {
    pub(super) fn install(builder: &mut Builder, seed: u64) -> Self {
        let turns = Arc::new(Turns { state: State { seed, ..State::default() }.into(), changed: Condvar::new() });
        let [spawned, started, stopped, parked] = [(); 4].map(|()| turns.clone());
        builder.max_blocking_threads(1).thread_keep_alive(Duration::ZERO);
        // This is the only hook that `spawn_blocking` calls on the machine's own thread.
        builder.thread_name_fn(move || {
            spawned.state().thread = Thread::Waiting;
            "blocking".to_owned()
        });
        builder.on_thread_start(move || started.begin_thread());
        builder.on_thread_stop(move || stopped.end_thread());
        builder.on_thread_park(move || parked.give_turn());
        Self(turns)
    }

    /// Runs the queued closures, if there are any.
    pub(super) fn run(&self) {
        self.0.give_turn();
    }
}

impl Drop for BlockingPool {
    fn drop(&mut self) {
        self.0.state().has_ended = true;
        self.0.changed.notify_all();
    }
}

impl Turns {
    fn give_turn(&self) {
        let mut state = self.state();
        if state.thread != Thread::Waiting {
            return;
        }
        state.thread = Thread::Running;
        self.changed.notify_all();
        let mut state = self.wait_until(state, |state| state.thread == Thread::None);
        for panic in state.panics.drain(..) {
            panics::record(panic);
        }
    }

    fn begin_thread(&self) {
        let mut state = self.wait_until(self.state(), |state| state.thread == Thread::Running || state.has_ended);
        state.seed = state.seed.wrapping_add(1);
        entropy::enter_with_real_clocks(state.seed);
        panics::listen();
    }

    fn end_thread(&self) {
        let mut state = self.state();
        state.panics.extend(panics::unasked());
        state.thread = Thread::None;
        self.changed.notify_all();
    }

    fn wait_until<'a>(&self, state: MutexGuard<'a, State>, condition: fn(&State) -> bool) -> MutexGuard<'a, State> {
        self.changed.wait_while(state, |state| !condition(state)).unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
