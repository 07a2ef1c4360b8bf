//! 51: an install that has worked still works in an outage. A working origin gives its newest, and a slow one causes no fallback.

use crate::model::Violation;

/// `least` is the version that is owed.
pub(crate) fn check(package: &str, least: u32, installed: &Result<u32, String>) -> Result<(), Violation> {
    Violation::unless(installed.as_ref().is_ok_and(|version| *version >= least), 51, || {
        format!("an install of {package} gave {installed:?} instead of at least version {least}")
    })
}

/// `found` has the version that a client was led to, and the newest that the cluster knew.
pub(crate) fn check_slow(package: &str, found: &Result<(u32, u32), String>) -> Result<(), Violation> {
    Violation::unless(found.as_ref().is_ok_and(|(chosen, known)| chosen >= known), 51, || match found {
        Ok((chosen, known)) => {
            format!("the origin is only slow, but {package} fell back from version {known} to {chosen}")
        }
        Err(error) => format!("the origin is only slow, but {package} failed: {error}"),
    })
}
