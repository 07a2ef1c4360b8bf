//! An async mutex whose [`Queue`] decides which waiter is next. A [`Turn`] is its guard.
//!
//! Calls wait at one for their durable actor, and the loads of a cache wait at one for a slot.

use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::{sync::oneshot, time::Instant};

use crate::core::app::turns::{Queue, Ticket, Waiter};

const HAS_VALUE: &str = "a turn has the value until it is dropped";

pub(crate) struct Turns<T>(Mutex<State<T>>);

struct State<T> {
    /// `None` while a [`Turn`] has it.
    value: Option<T>,
    queue: Queue<oneshot::Sender<T>>,
}

/// The guard of the mutex. Dropping it before [`Turn::begin`] counts as giving up, which the [`Queue`] takes as a sign of overload.
pub(crate) struct Turn<T> {
    turns: Arc<Turns<T>>,
    value: Option<T>,
    wait: Option<Wait<T>>,
}

/// A place in the queue, which becomes a [`Turn`] when the mutex is granted.
pub(crate) struct Place<T>(Turn<T>);

struct Wait<T> {
    ticket: Ticket,
    waiter: Waiter,
    granted: oneshot::Receiver<T>,
}

impl<T> Turns<T> {
    pub(crate) fn new(value: T) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { value: Some(value), queue: Queue::default() })))
    }

    /// Returns the turn if it is free.
    pub(crate) fn try_take(self: &Arc<Self>) -> Option<Turn<T>> {
        let value = self.state().value.take()?;
        Some(Turn { turns: self.clone(), value: Some(value), wait: None })
    }

    /// Takes the turn if it is free, and otherwise the last place in the queue.
    pub(crate) fn queue(self: &Arc<Self>, waiter: Waiter) -> Place<T> {
        let mut state = self.state();
        let value = state.value.take();
        let wait = value.is_none().then(|| {
            let (grant, granted) = oneshot::channel();
            Wait { ticket: state.queue.push(Instant::now().into_std(), waiter, grant), waiter, granted }
        });
        Place(Turn { turns: self.clone(), value, wait })
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl<T> Place<T> {
    pub(crate) fn has_to_wait(&self) -> bool {
        self.0.value.is_none()
    }

    /// Waits for the turn. Cancel safe.
    pub(crate) async fn turn(self) -> Turn<T> {
        let mut turn = self.0;
        if let Some(wait) = &mut turn.wait {
            turn.value = (&mut wait.granted).await.ok();
        }
        turn
    }
}

impl<T> Turn<T> {
    /// Records that the wait for the actor has ended.
    pub(crate) fn begin(&mut self) {
        self.wait = None;
    }
}

impl<T> Deref for Turn<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect(HAS_VALUE)
    }
}

impl<T> DerefMut for Turn<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect(HAS_VALUE)
    }
}

impl<T> Drop for Turn<T> {
    fn drop(&mut self) {
        let now = Instant::now().into_std();
        let mut state = self.turns.state();
        let mut value = self.value.take();
        if let Some(mut wait) = self.wait.take() {
            state.queue.give_up(now, wait.ticket, wait.waiter);
            value = value.or_else(|| wait.granted.try_recv().ok());
        }
        let Some(value) = value else { return };
        // A waiter leaves the queue under this lock, so the next one gets the value.
        state.value = match state.queue.pop(now) {
            Some(grant) => grant.send(value).err(),
            None => Some(value),
        };
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn a_waiter_that_leaves_passes_its_turn_on_whether_or_not_it_has_got_it() {
        let turns = Turns::new(0);
        let mut first = turns.try_take().unwrap();
        let [mut early, mut late, mut delivery] =
            [Waiter::Call, Waiter::Call, Waiter::Delivery].map(|waiter| turns.queue(waiter).turn().boxed());
        assert!([poll!(&mut early), poll!(&mut late), poll!(&mut delivery)].iter().all(|poll| poll.is_pending()));
        drop(early);
        *first += 1;
        drop(first);
        assert!(turns.try_take().is_none());
        drop(late);
        assert_eq!(*delivery.await, 1);
        assert!(turns.try_take().is_some());
    }
}
