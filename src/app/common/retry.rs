//! Exponential backoff with jitter, for steps that wait for members to agree.

use std::time::Duration;

use rand::RngExt;

use crate::runtime::Shared;

const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// The pauses of one operation.
#[derive(Debug, Default)]
pub(crate) struct Retry(Duration);

impl Retry {
    /// Waits before the next attempt: for a few rounds of gossip at most, or until the view changes.
    pub(crate) async fn pause(&mut self, shared: &Shared) {
        self.0 = (self.0 * 2).min(shared.context.config.profile.settle()).max(FIRST_PAUSE);
        let pause = self.0.mul_f64(shared.context.rng().random_range(0.5..1.0));
        let _ = tokio::time::timeout(pause, shared.lookup.view.subscribe().changed()).await;
    }

    /// Like [`Retry::pause`], for an operation with few attempts: the first pause is a round of gossip.
    pub(crate) async fn pause_long(&mut self, shared: &Shared) {
        self.0 = self.0.max(shared.context.config.profile.gossip_interval / 2);
        self.pause(shared).await;
    }
}
