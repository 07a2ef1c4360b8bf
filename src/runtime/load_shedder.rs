//! Holds new requests back while this node is too busy to gossip on time.
//!
//! The membership actor sets a quota for each of its rounds (see [`LocalHealth`](crate::core::membership::LocalHealth)).
//! Requests beyond it wait in order, which takes no CPU time, and are refused only if the overload lasts.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::{info, warn};

/// Long enough to work off a burst, and short enough that a client still has time to try another node.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The rest of this round's quota, if there is one. Waiters hold a request permit, which bounds their number.
#[derive(Debug, Default)]
pub(crate) struct LoadShedder(ArcSwapOption<Semaphore>);

impl LoadShedder {
    /// Waits until a request may start. Returns `false` if it must be refused.
    pub(crate) async fn admit(&self) -> bool {
        let Some(quota) = self.0.load_full() else { return true };
        // Boxed, so that the rare wait does not enlarge the future of every request.
        let waited = Box::pin(tokio::time::timeout(WAIT_MAX, quota.acquire())).await;
        // The semaphore is closed when the limit is lifted.
        waited.map(|permit| permit.map(SemaphorePermit::forget)).is_ok()
    }

    /// Returns how much of the quota is left.
    pub(crate) fn unused_quota(&self) -> usize {
        self.0.load().as_ref().map_or(0, |quota| quota.available_permits())
    }

    /// Replaces what is left of the quota, or lifts the limit.
    pub(crate) fn set_quota(&self, requests: Option<usize>) {
        match (self.0.load_full(), requests) {
            (None, None) => {}
            (None, Some(requests)) => {
                warn!("this node lacks CPU time, and delays new requests; add cores or nodes if this recurs");
                self.0.store(Some(Arc::new(Semaphore::new(requests))));
            }
            (Some(quota), Some(requests)) => {
                quota.forget_permits(usize::MAX);
                quota.add_permits(requests);
            }
            (Some(quota), None) => {
                info!("this node no longer delays new requests");
                self.0.store(None);
                quota.close();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, task::Poll};

    use futures::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_beyond_the_quota_wait_in_order_for_the_next_one_or_for_its_end() {
        let shedder = LoadShedder::default();
        shedder.set_quota(Some(1));
        assert!(shedder.admit().await);
        let mut second = pin!(shedder.admit());
        let mut third = pin!(shedder.admit());
        assert_eq!([poll!(&mut second), poll!(&mut third)], [Poll::Pending; 2]);
        shedder.set_quota(Some(1));
        assert_eq!([poll!(&mut third), poll!(second)], [Poll::Pending, Poll::Ready(true)]);
        shedder.set_quota(None);
        assert!(third.await && shedder.admit().await);
    }

    #[tokio::test(start_paused = true)]
    async fn quotas_do_not_add_up_and_a_request_that_gets_no_turn_is_refused() {
        let shedder = LoadShedder::default();
        shedder.set_quota(Some(5));
        shedder.set_quota(Some(1));
        assert_eq!([shedder.admit().await, shedder.admit().await], [true, false]);
    }
}
