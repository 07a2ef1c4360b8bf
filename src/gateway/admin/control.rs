//! What a program lets its operator change while a node runs.

use std::time::Duration;

use async_trait::async_trait;

use crate::api::Reloaded;

/// What a program does for `POST /-/reload` and `POST /-/log`.
#[async_trait]
pub trait Control: Send + Sync + 'static {
    /// Reads the settings of the program again, and applies those that can change while it runs.
    ///
    /// # Errors
    /// The settings are wrong, in words. Nothing was changed.
    async fn reload(&self) -> Result<Reloaded, String>;

    /// Logs what `filter` says from now on; after the time `duration`, if there is one, as before again.
    ///
    /// # Errors
    /// The filter is wrong, in words. Nothing was changed.
    fn log(&self, filter: &str, duration: Option<Duration>) -> Result<(), String>;
}
