//! How fast a provider reads data that it checks for damage.

use std::{fmt, sync::Arc, time::Duration};

/// The pace of a [check](super::Provider::verify). Cheap to clone.
#[derive(Clone)]
pub struct ScrubThrottle(Arc<dyn Fn(usize) -> Duration + Send + Sync>);

impl ScrubThrottle {
    /// A pace for which `take` returns how long to wait after this number of bytes.
    pub(crate) fn new(take: impl Fn(usize) -> Duration + Send + Sync + 'static) -> Self {
        Self(Arc::new(take))
    }

    /// As fast as the machine can.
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
