//! Turns the failures of application code into text that can cross nodes.

use std::{any::Any, error::Error, panic::AssertUnwindSafe};

use futures::FutureExt;

use crate::provider::BoxError;

const PANICKED: &str = "panicked: ";

/// Runs application code, and returns its panic or its error with all causes as text.
pub(crate) async fn isolated<T>(work: impl Future<Output = Result<T, BoxError>>) -> Result<T, String> {
    let error = match AssertUnwindSafe(work).catch_unwind().await {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(error)) => error,
        Err(panic) => return Err(format!("{PANICKED}{}", panic_message(&*panic))),
    };
    Err(describe(&*error))
}

/// Returns whether an error of [`isolated`] stands for a panic.
pub(crate) fn is_panic(error: &str) -> bool {
    error.starts_with(PANICKED)
}

/// Returns an error with all its causes.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
