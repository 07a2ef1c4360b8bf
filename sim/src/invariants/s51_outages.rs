//! 51: an install that has worked still works in an outage. A working origin gives its newest, even if it is slow.

use crate::model::Violation;

/// `least` is the version that is owed.
pub(crate) fn check(package: &str, least: u32, installed: &Result<u32, String>) -> Result<(), Violation> {
    Violation::unless(installed.as_ref().is_ok_and(|version| *version >= least), 51, || {
        format!("an install of {package} gave {installed:?} instead of at least version {least}")
    })
}

/// `chosen` is the version that a client was led to.
pub(crate) fn check_slow(package: &str, newest: u32, chosen: &Result<u32, String>) -> Result<(), Violation> {
    Violation::unless(*chosen == Ok(newest), 51, || {
        format!("the origin is only slow, but {package} resolved to {chosen:?} instead of version {newest}")
    })
}
