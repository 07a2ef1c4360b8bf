//! Decides which of the calls that wait for an actor runs next (pure).
//!
//! The queue is FIFO until a caller times out, which distinguishes overload from a burst. Under overload, the oldest call is the next to
//! time out, and its reply would reach nobody. So the queue switches to LIFO (adaptive LIFO). A call that has already waited for longer
//! than the callers that timed out must have a longer timeout, so it keeps its place.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// For this long after a caller has given up, the actor counts as overloaded.
const OVERLOAD_LASTS: Duration = Duration::from_secs(1);
/// The waits of callers with the same timeout differ by at most the timeout divided by this.
const JITTER_PARTS: u32 = 8;

/// Who waits for an actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiter {
    Call,
    /// A message or a timer. It has no caller that could leave, and overtakes nothing.
    Delivery,
}

/// A place in a [`Queue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    number: u64,
    since: Instant,
}

pub(crate) struct Queue<T> {
    /// The oldest item, if the queue was empty when it arrived. Most queues never have a second item, and so allocate nothing.
    first: Option<(Ticket, T)>,
    /// The others.
    waiting: BTreeMap<Ticket, (Waiter, T)>,
    last_number: u64,
    overload: Option<Overload>,
}

#[derive(Clone, Copy)]
struct Overload {
    until: Instant,
    /// The longest wait after which a caller has recently given up. It counts as recent until `timeout_until`.
    timeout: Duration,
    timeout_until: Instant,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { first: None, waiting: BTreeMap::new(), last_number: 0, overload: None }
    }
}

impl<T> Queue<T> {
    pub(crate) fn push(&mut self, now: Instant, waiter: Waiter, item: T) -> Ticket {
        self.last_number += 1;
        let ticket = Ticket { number: self.last_number, since: now };
        if self.is_empty() {
            self.first = Some((ticket, item));
        } else {
            self.waiting.insert(ticket, (waiter, item));
        }
        ticket
    }

    /// Takes out the one whose turn it is.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<T> {
        let (oldest, _) = self.items().next()?;
        let is_overtaken = self.overload.is_some_and(|Overload { until, timeout, .. }| {
            now < until && now <= oldest.since + timeout + timeout / JITTER_PARTS
        });
        let newest = || self.waiting.iter().rev().find(|(_, (waiter, _))| *waiter == Waiter::Call).map(|(it, _)| *it);
        let next = is_overtaken.then(newest).flatten().unwrap_or(oldest);
        self.remove(next)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.first.is_none() && self.waiting.is_empty()
    }

    /// Returns the place of the oldest item that `is_wanted`.
    pub(crate) fn find(&self, is_wanted: impl Fn(&T) -> bool) -> Option<Ticket> {
        self.items().find(|(_, item)| is_wanted(item)).map(|(ticket, _)| ticket)
    }

    /// Lists all items, the oldest first.
    fn items(&self) -> impl Iterator<Item = (Ticket, &T)> {
        let first = self.first.iter().map(|(ticket, item)| (*ticket, item));
        first.chain(self.waiting.iter().map(|(ticket, (_, item))| (*ticket, item)))
    }

    /// Takes out all items, the oldest first.
    pub(crate) fn take_all(&mut self) -> Vec<T> {
        let others = std::mem::take(&mut self.waiting).into_values().map(|(_, item)| item);
        self.first.take().map(|(_, item)| item).into_iter().chain(others).collect()
    }

    /// Like [`Self::give_up`] for a call, but only if that still waits.
    pub(crate) fn remove_given_up(&mut self, now: Instant, ticket: Ticket) -> Option<T> {
        let item = self.remove(ticket)?;
        self.give_up(now, ticket, Waiter::Call);
        Some(item)
    }

    fn remove(&mut self, ticket: Ticket) -> Option<T> {
        if let Some((_, item)) = self.first.take_if(|(first, _)| *first == ticket) {
            return Some(item);
        }
        let (_, item) = self.waiting.remove(&ticket)?;
        if self.waiting.is_empty() {
            // An emptied tree keeps its root, which is larger than an idle actor.
            self.waiting = BTreeMap::new();
        }
        Some(item)
    }

    /// Records that the holder of `ticket` has given up before its handler has started.
    pub(crate) fn give_up(&mut self, now: Instant, ticket: Ticket, waiter: Waiter) {
        self.remove(ticket);
        if waiter == Waiter::Delivery {
            return;
        }
        let until = now + OVERLOAD_LASTS;
        let own = Overload { until, timeout: now - ticket.since, timeout_until: until };
        let longer = self.overload.filter(|other| other.timeout > own.timeout && now < other.timeout_until);
        self.overload = Some(Overload { until, ..longer.unwrap_or(own) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;
    const HANDLER_MS: u64 = 50;

    /// For 20 s, one waiter arrives every `gap_ms`. `timeout_ms` says by its number how long it waits; a delivery has none.
    /// Returns the numbers in the order in which they were handled, each with whether its caller still waited for the end of that.
    fn handled(gap_ms: u64, timeout_ms: fn(u64) -> Option<u64>) -> Vec<(u64, bool)> {
        let start = tokio::time::Instant::now().into_std();
        let mut queue = Queue::default();
        let mut deadlines = BTreeMap::new();
        let mut handled = Vec::new();
        let end_of = |number| timeout_ms(number).map_or(u64::MAX, |timeout| number * gap_ms + timeout + number % 7);
        for ms in 0..100_000 {
            let now = start + MS(ms);
            if ms < 20_000 && ms % gap_ms == 0 {
                let number = ms / gap_ms;
                let waiter = if timeout_ms(number).is_some() { Waiter::Call } else { Waiter::Delivery };
                deadlines.insert((end_of(number), number), queue.push(now, waiter, number));
            }
            for (_, ticket) in deadlines.extract_if(..(ms, 0), |_, _| true) {
                queue.give_up(now, ticket, Waiter::Call);
            }
            if ms % HANDLER_MS == 0
                && let Some(number) = queue.pop(now)
            {
                deadlines.remove(&(end_of(number), number));
                handled.push((number, ms + HANDLER_MS <= end_of(number)));
            }
        }
        handled
    }

    #[test]
    fn a_burst_of_patient_callers_runs_in_order() {
        assert!(handled(20, |_| Some(90_000)).into_iter().eq((0..1_000).map(|number| (number, true))));
    }

    #[test]
    fn under_overload_nearly_all_work_reaches_a_caller() {
        let timeouts: [fn(u64) -> Option<u64>; 2] = [|_| Some(2_000), |number| Some(500 + number % 3 * 1_000)];
        for (gap_ms, timeout_ms) in [5, 25, 40].into_iter().flat_map(|gap| timeouts.map(|timeout| (gap, timeout))) {
            let handled = handled(gap_ms, timeout_ms);
            let useful = handled.iter().filter(|(_, is_awaited)| *is_awaited).count();
            assert!(useful >= 360 && useful * 10 >= handled.len() * 9, "{useful} of {} at {gap_ms} ms", handled.len());
        }
    }

    #[test]
    fn patient_callers_and_deliveries_neither_starve_nor_change_their_order() {
        let timeouts: [fn(u64) -> Option<u64>; 2] = [
            |number| if number % 100 == 0 { None } else { Some(1_000) },
            |number| Some(if number % 100 == 0 { 5_000 } else { 1_000 }),
        ];
        let [deliveries, mut calls] = timeouts.map(|timeout_ms| {
            Vec::from_iter(handled(5, timeout_ms).into_iter().filter(|(number, _)| number % 100 == 0))
        });
        calls.sort_unstable();
        let all = Vec::from_iter((0..40).map(|number| (number * 100, true)));
        assert_eq!([deliveries, calls], [all.clone(), all]);
    }
}
