//! The rate limit for reading data during a scrub.

use std::{fmt, sync::Arc, time::Duration};

/// Throttles the reads of [`Provider::verify`](super::Provider::verify). Cheap to clone.
#[derive(Clone)]
pub struct ScrubThrottle(Arc<dyn Fn(usize) -> Duration + Send + Sync>);

impl ScrubThrottle {
    /// Creates a throttle. `take` returns the delay after a number of bytes.
    pub(crate) fn new(take: impl Fn(usize) -> Duration + Send + Sync + 'static) -> Self {
        Self(Arc::new(take))
    }

    /// Creates a throttle without a limit.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(|_| Duration::ZERO)
    }

    /// Records that `bytes` bytes were read, and waits as long as the node's limit demands.
    pub async fn note(&self, bytes: usize) {
        let pause = (self.0)(bytes);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

impl fmt::Debug for ScrubThrottle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScrubThrottle").finish_non_exhaustive()
    }
}
