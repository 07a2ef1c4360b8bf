//! Ties an invalidation to the application's write, so that neither a cancelled request nor a failed commit can skip it.

use std::{panic::AssertUnwindSafe, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use tracing::{Instrument, warn};

use super::{error::CacheError, local::Local};

/// The results of [`Cache::invalidate_after`](crate::Cache::invalidate_after).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "both the write and the invalidation may have failed"]
#[non_exhaustive]
pub struct Written<T> {
    /// What the write has returned.
    pub write: T,
    /// After an error, some nodes may serve the old values until they expire. Repeating the invalidation is safe.
    pub invalidation: Result<(), CacheError>,
}

impl Local {
    /// Runs `write` and then the invalidation of `ids`, even if the caller is cancelled.
    ///
    /// # Panics
    /// `write` panics. The keys are invalidated first.
    pub(super) async fn invalidate_after(
        self: Arc<Self>,
        ids: Vec<Bytes>,
        write: BoxFuture<'static, ()>,
    ) -> Result<(), CacheError> {
        let local = self.clone();
        let work = async move {
            let written = AssertUnwindSafe(write).catch_unwind().await;
            let invalidation = local.clone().invalidate(ids).await;
            if let Err(error) = &invalidation {
                local.warn_not_invalidated(error);
            }
            (written, invalidation)
        };
        // A task of the node would end with it, in the middle of the application's write.
        let task = tokio::spawn(self.delaying_shutdown(work.in_current_span()).boxed());
        let (written, invalidation) = task.await.map_err(|_| self.not_running())?;
        if let Err(panic) = written {
            std::panic::resume_unwind(panic);
        }
        invalidation
    }

    /// Makes a shutdown wait for `work`, for up to the drain timeout.
    pub(super) fn delaying_shutdown<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let context = self.shared().context.clone();
        let holder = context.services.holders.token();
        let release = async move {
            context.services.departing.cancelled().await;
            tokio::time::sleep(context.config.drain_timeout).await;
            drop(holder);
            std::future::pending().await
        };
        async move {
            tokio::select! {
                biased;
                output = work => output,
                never = release => never,
            }
        }
    }

    /// Logs a failure, because the caller may be gone.
    fn warn_not_invalidated(&self, error: &CacheError) {
        if let Some(times) = self.warnings.not_invalidated.admit(self.shared().context.uptime()) {
            warn!(cache = self.settings.name, %error, times, "the invalidation after a write has failed");
        }
    }
}
