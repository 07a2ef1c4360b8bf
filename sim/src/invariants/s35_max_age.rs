//! 35: a response is no older than its request's maximum age, or is marked as stale because its validation failed.

use std::time::Duration;

use datad_gossip::key::Key;

use crate::model::Violation;

/// Checks a response that is not marked as stale. The upstream had version `required` at `max_age` before the request.
///
/// # Errors
/// The response is older.
pub fn check(name: &str, key: &Key, max_age: Duration, required: usize, got: usize) -> Result<(), Violation> {
    if got >= required {
        return Ok(());
    }
    let detail =
        format!("{name} serves version {got} of {key} as fresh, but a maximum age of {max_age:?} needs {required}");
    Err(Violation::safety(35, detail))
}

/// Checks a response that is marked as stale for `reason`. An upstream that answers within 20 s causes none, unless requests have `failed`
/// before, or a rate limit holds the check back. For a program's own provider, that time is the validation timeout.
///
/// # Errors
/// The mark blames an upstream that has answered every request in time.
pub fn check_stale(name: &str, key: &Key, reason: &str, failed: usize) -> Result<(), Violation> {
    if failed > 0 || ["unchecked", "rate-limited"].contains(&reason) {
        return Ok(());
    }
    Err(Violation::safety(
        35,
        format!("{name} marks {key} as stale ({reason}), but the upstream has always answered in time"),
    ))
}
