//! What a node has decided.

use std::{fmt, time::Duration};

use super::Name;

/// A line of a node's log, or a probe that the node has made fire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Virtual time since the beginning of the run.
    pub at: Duration,
    /// The machine of the node.
    pub machine: Name,
    /// The place in the code, or the name of the probe: the same for all decisions of one kind.
    pub site: &'static str,
    /// The key, if it is about one.
    pub key: Option<String>,
    /// The message with its fields.
    pub text: String,
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}s {} {}", self.at.as_secs_f64(), self.machine, self.text)
    }
}
