//! The queue of one key's calls, and the right to work on it.
//!
//! A mailbox outlives the instances of its key, so calls wait in it for an instance to start. A *worker* is the task that takes the calls,
//! and a [`Shift`] is its exclusive token for that. While the mailbox is open, a call that finds no worker gets a shift and starts one.
//! The shift ends when the queue is empty, so an idle actor has no task.
//!
//! Invariants, which `tests/interleavings` checks:
//! - An open mailbox with calls has exactly one shift that can take them.
//! - A call leaves the queue once: a worker takes it, or it is cancelled, withdrawn or redirected.
//! - A shift takes no call after its mailbox was closed, even if the mailbox has been opened again.

use std::{
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::core::app::turns::{Queue, Ticket, Waiter};

pub(crate) struct Mailbox<C>(Mutex<State<C>>);

struct State<C> {
    queue: Queue<C>,
    phase: Phase,
    /// Counts the instances that it was opened for.
    opening: u32,
    /// When it was opened, or the last call ended.
    used: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Closed,
    Idle,
    Working,
}

/// A worker's exclusive token. Its holder has to take the calls of the mailbox until none is left.
#[must_use = "the calls wait until a worker has this"]
pub(crate) struct Shift {
    opening: u32,
}

/// What a new call needs in order to be handled.
pub(crate) enum Need {
    Nothing,
    Worker(Shift),
    /// The mailbox is closed, and no earlier call waits for an instance.
    Instance,
}

impl<C> Mailbox<C> {
    /// Creates a closed mailbox.
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(State { queue: Queue::default(), phase: Phase::Closed, opening: 0, used: now }))
    }

    pub(crate) fn push(&self, now: Instant, call: C) -> (Ticket, Need) {
        let mut state = self.state();
        let need = match state.phase {
            Phase::Closed if state.queue.is_empty() => Need::Instance,
            Phase::Closed | Phase::Working => Need::Nothing,
            Phase::Idle => Need::Worker(state.begin_shift()),
        };
        (state.queue.push(now, Waiter::Call, call), need)
    }

    /// Takes the next call. `None` ends the shift.
    pub(crate) fn pop(&self, now: Instant, shift: &Shift) -> Option<C> {
        let mut state = self.state();
        if state.continues(now, shift) { state.queue.pop(now) } else { None }
    }

    /// Returns whether another call waits, and otherwise ends the shift.
    pub(crate) fn continues(&self, now: Instant, shift: &Shift) -> bool {
        self.state().continues(now, shift)
    }

    /// Removes a call whose caller has given up, unless a worker has taken it.
    pub(crate) fn give_up(&self, now: Instant, ticket: Ticket) -> Option<C> {
        self.state().queue.remove_given_up(now, ticket)
    }

    /// Like [`Self::give_up`], for the oldest call that `is_wanted`.
    pub(crate) fn withdraw(&self, now: Instant, is_wanted: impl Fn(&C) -> bool) -> Option<C> {
        let mut state = self.state();
        let ticket = state.queue.find(is_wanted)?;
        state.queue.remove_given_up(now, ticket)
    }

    /// Removes all calls, the oldest first.
    pub(crate) fn take_all(&self) -> Vec<C> {
        self.state().queue.take_all()
    }

    /// Lets a new instance take calls. Returns a shift if some are waiting.
    pub(crate) fn open(&self, now: Instant) -> Option<Shift> {
        let mut state = self.state();
        state.opening = state.opening.wrapping_add(1);
        state.phase = Phase::Idle;
        state.used = now;
        (!state.queue.is_empty()).then(|| state.begin_shift())
    }

    /// Keeps further calls from the instance. They stay in the queue.
    pub(crate) fn close(&self) {
        self.state().phase = Phase::Closed;
    }

    /// Closes the mailbox if it has been without calls for `timeout`.
    pub(crate) fn close_if_idle(&self, now: Instant, timeout: Duration) -> bool {
        let mut state = self.state();
        let is_idle = state.idle_for(now).is_some_and(|idle| idle >= timeout);
        if is_idle {
            state.phase = Phase::Closed;
        }
        is_idle
    }

    /// Returns the time since the last call, if the mailbox is open and has no worker.
    pub(crate) fn idle_for(&self, now: Instant) -> Option<Duration> {
        self.state().idle_for(now)
    }

    /// Records the end of a call that has outlasted its shift.
    pub(crate) fn note_use(&self, now: Instant) {
        self.state().used = now;
    }

    pub(crate) fn has_calls(&self) -> bool {
        !self.state().queue.is_empty()
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl<C> State<C> {
    fn begin_shift(&mut self) -> Shift {
        self.phase = Phase::Working;
        Shift { opening: self.opening }
    }

    fn continues(&mut self, now: Instant, shift: &Shift) -> bool {
        if self.phase != Phase::Working || self.opening != shift.opening {
            return false;
        }
        if self.queue.is_empty() {
            self.phase = Phase::Idle;
            self.used = now;
        }
        self.phase == Phase::Working
    }

    fn idle_for(&self, now: Instant) -> Option<Duration> {
        (self.phase == Phase::Idle).then(|| now.saturating_duration_since(self.used))
    }
}
