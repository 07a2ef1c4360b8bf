//! Hooks for changing a program's settings at run time.

use std::time::Duration;

use async_trait::async_trait;

use crate::api::Reloaded;

/// The program's handlers for `POST /-/reload` and `POST /-/log`.
#[async_trait]
pub trait Control: Send + Sync + 'static {
    /// Reloads the program's settings, and applies those that need no restart.
    ///
    /// # Errors
    /// The settings are invalid; the message is sent to the client. Nothing was changed.
    async fn reload(&self) -> Result<Reloaded, String>;

    /// Sets the log filter. With a `duration`, restores the previous filter after that time.
    ///
    /// # Errors
    /// The filter is invalid; the message is sent to the client. Nothing was changed.
    fn log(&self, filter: &str, duration: Option<Duration>) -> Result<(), String>;
}
