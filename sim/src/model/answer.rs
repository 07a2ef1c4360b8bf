//! How a request ended.

use bytes::Bytes;
use datad_gossip::{RouteError, key::NodeName};
use http::StatusCode;

/// How a request ended.
#[derive(Debug, Clone)]
pub enum Answer {
    /// With a response, to its end.
    Body(StatusCode, Bytes),
    /// With a response to its end, which has the data from this byte on.
    Rest(usize, Bytes),
    /// With an update of every replica: the nodes that are up to date, how many are not, and the holders that the
    /// answer leaves out.
    Updated(Vec<NodeName>, usize, Vec<NodeName>),
    /// The node will do it later.
    Accepted,
    /// By the program of a node.
    Replied,
    /// Whether the node is ready, or why not.
    Ready(Result<(), String>),
    /// An intent is on the disks of `confirmed`. The answer does not say what became of it at
    /// `unnamed`, which are members all the same.
    Recorded {
        /// Members that have it.
        confirmed: Vec<NodeName>,
        /// Members that the answer leaves out.
        unnamed: Vec<NodeName>,
        /// Whether the pins of the node that answers agree with the intent.
        holds: bool,
    },
    /// An intent was refused.
    NotRecorded(String),
    /// With a response that broke off with an error.
    BrokenOff(String),
    /// With an error.
    Error(RouteError),
    /// With a problem document of the HTTP interface, which has this detail.
    Problem(StatusCode, String),
    /// In some way, which is all that a client may expect that does not keep to the protocol.
    Ended(String),
    /// Not at all within the given time.
    Hangs,
}

impl Answer {
    /// Whether it says that there is no such key.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::Error(RouteError::NotFound { .. })
                | Self::Problem(StatusCode::NOT_FOUND, _)
                | Self::Body(StatusCode::NOT_FOUND, _)
        )
    }

    /// Whether it is a success, whatever it contains.
    #[must_use]
    pub fn is_good(&self) -> bool {
        matches!(
            self,
            Self::Body(StatusCode::OK, _)
                | Self::Rest(..)
                | Self::Updated(..)
                | Self::Accepted
                | Self::Replied
                | Self::Ready(_)
                | Self::Recorded { .. }
        )
    }
}

impl std::fmt::Display for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Body(status, bytes) => write!(f, "{} with {} bytes", status.as_u16(), bytes.len()),
            Self::Rest(first, bytes) => write!(f, "{} bytes at offset {first}", bytes.len()),
            Self::Updated(good, bad, _) => write!(f, "{} replicas updated, {bad} not updated", good.len()),
            Self::Accepted => f.write_str("accepted"),
            Self::Replied => f.write_str("replied"),
            Self::Ready(Ok(())) => f.write_str("ready"),
            Self::Ready(Err(why)) => write!(f, "not ready: {why}"),
            Self::Recorded { confirmed, .. } => write!(f, "recorded on {confirmed:?}"),
            Self::NotRecorded(error) => write!(f, "not recorded: {error}"),
            Self::BrokenOff(error) => write!(f, "interrupted: {error}"),
            Self::Error(error) => error.fmt(f),
            Self::Problem(status, detail) => write!(f, "{}: {detail}", status.as_u16()),
            Self::Ended(how) => write!(f, "ended: {how}"),
            Self::Hangs => f.write_str("no answer"),
        }
    }
}
