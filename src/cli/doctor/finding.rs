//! The result of a check.

use serde::Serialize;

/// A problem and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) wrong: String,
    pub(super) advice: String,
    /// Whether it is only for information, and does not affect the exit status.
    #[serde(skip)]
    pub(super) is_note: bool,
}

impl Finding {
    pub(super) fn new(wrong: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { wrong: wrong.into(), advice: advice.into(), is_note: false }
    }
}
