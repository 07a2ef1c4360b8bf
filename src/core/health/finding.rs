//! The result of a health check.

use crate::key::{Key, NodeName};

/// How much a [`Finding`] matters, most serious first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// It needs an operator, and no further node should be stopped.
    Error,
    /// It needs an operator, but the cluster works around it.
    Warning,
    /// The cluster is working on it.
    Pending,
    /// It is normal, or over.
    Note,
}

/// A result of [`Client::check`](crate::Client::check).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// A stable name for its kind, such as `degraded`.
    pub kind: &'static str,
    /// The member that it concerns, if any.
    pub node: Option<NodeName>,
    /// What is wrong, and why.
    pub message: String,
    /// What to do about it.
    pub advice: &'static str,
}

impl Finding {
    /// Notes the first of the held keys that their origins lack.
    pub(crate) fn deleted(keys: &[Key]) -> Option<Self> {
        let others = if keys.len() > 1 { " and other keys" } else { "" };
        Some(Self {
            severity: Severity::Note,
            kind: "deleted",
            node: None,
            message: format!("the cluster holds `{}`{others}, which the origin has removed", keys.first()?),
            advice: "`keys --deleted` lists them; `forget` or --drop-deleted removes them",
        })
    }

    /// Names the first of the pinned keys that clients no longer get.
    pub(crate) fn pins_refused(keys: &[Key]) -> Option<Self> {
        Some(Self {
            severity: Severity::Warning,
            kind: "pin_refused",
            node: None,
            message: format!(
                "clients do not get the pinned {}: the origin has removed it, or keeps denying it",
                example(keys.first()?, keys.len())
            ),
            advice: "restore it at the origin, serve the copy with --cache-rule 'GLOB deleted=keep', or `forget` it",
        })
    }
}

/// Names one of `count` keys.
pub(super) fn example(key: &Key, count: usize) -> String {
    if count > 1 { format!("`{key}` and {} more", count - 1) } else { format!("`{key}`") }
}
