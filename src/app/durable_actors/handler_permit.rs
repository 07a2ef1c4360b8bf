//! A delivery's permit from the semaphore that enforces `CONCURRENT_HANDLERS_MAX`.
//!
//! A delivery takes the permit before it loads its actor's state, and returns it before it waits for its saves. If it needs another permit
//! in between, it releases the actor and starts again. So the memory for a backlog grows with the number of permits, not of messages.

use std::{pin::pin, time::Duration};

use tokio::time::timeout;

use super::{host::Host, instance::Instance, quota::Permit};
use crate::core::app::deliveries::{Delivery, Lane, SLOW_AFTER};

/// How long a delivery's handlers may keep a permit that others wait for. Quick handlers thus share one read and one save.
const TIME_SLICE: Duration = Duration::from_millis(100);

/// A permit that can be released and taken again. If the type has no limit, it always counts as held.
pub(super) struct HandlerPermit<'a> {
    host: &'a Host,
    delivery: &'a Delivery,
    /// The permit, and the host's lane in which it was granted.
    held: Option<(Permit<'a>, Lane)>,
    /// A permit is lent out only once, or an actor with one slow call after another would never get its messages.
    was_lent: bool,
}

impl<'a> HandlerPermit<'a> {
    pub(super) fn new(host: &'a Host, delivery: &'a Delivery) -> Self {
        Self { host, delivery, held: None, was_lent: false }
    }

    /// Waits for a permit for the work in the actor's `lane`. The caller must not hold the actor.
    pub(super) async fn acquire(&mut self, lane: Lane) {
        let Some(handlers) = &self.host.quotas.handlers else { return };
        let lane = self.lane_at_host(lane);
        self.held = Some((handlers.acquire(lane, 1).await, lane));
    }

    /// Returns whether it has a permit for the work in the actor's `lane`, or could take one at once.
    pub(super) fn try_hold(&mut self, lane: Lane) -> bool {
        let Some(handlers) = &self.host.quotas.handlers else { return true };
        let lane = self.lane_at_host(lane);
        self.held.take_if(|(_, granted)| lane == Lane::Retries && *granted != Lane::Retries);
        if self.held.is_none() {
            self.held = handlers.try_acquire(lane, 1).map(|permit| (permit, lane));
        }
        self.held.is_some()
    }

    /// Passes the permit to a waiting delivery once the handlers have run for their time slice. Returns whether it has.
    pub(super) fn pass_on(&mut self, lane: Lane, handling_time: Duration) -> bool {
        if handling_time < TIME_SLICE {
            return false;
        }
        self.held = None;
        !self.try_hold(lane)
    }

    /// Awaits `wait`, the wait for the actor. Behind a slow call it releases the permit, because that call keeps the
    /// state in memory anyway.
    pub(super) async fn lend_during<T>(&mut self, instance: &Instance, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        while self.held.is_some() && !self.was_lent {
            if let Ok(output) = timeout(SLOW_AFTER, &mut wait).await {
                return output;
            }
            if instance.activity.is_busy() {
                self.held = None;
                self.was_lent = true;
            }
        }
        wait.await
    }

    pub(super) fn put_back(&mut self) {
        self.held = None;
    }

    fn lane_at_host(&self, lane: Lane) -> Lane {
        self.host.deliveries().lane_at_host(&self.delivery.key, lane)
    }
}
