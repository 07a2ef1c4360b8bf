//! 51: an install that has worked still works in an outage. A working origin gives its newest.

use crate::model::Violation;

/// `least` is the version that is owed.
pub(crate) fn check(package: &str, least: u32, installed: &Result<u32, String>) -> Result<(), Violation> {
    Violation::unless(installed.as_ref().is_ok_and(|version| *version >= least), 51, || {
        format!("an install of {package} gave {installed:?} instead of at least version {least}")
    })
}
