//! 21: a request that a reachable holder can answer is answered soon after that has become true, also
//! if only another member reaches the holder.

use std::time::Duration;

use datad_gossip::{
    AttemptError, RouteError,
    key::{Key, NodeName},
};

use crate::model::Violation;

/// How soon: a second, plus the time between two checks.
const SOON: Duration = Duration::from_millis(1_200);
/// How soon through another member: the node first has to notice that its own link is cut.
const RELAYED: Duration = Duration::from_secs(6);
/// How long a node usually takes to notice that.
const CUT_NOTICED: Duration = Duration::from_secs(4);
/// The least rate of a link that has just come up and that many answers share, in bytes per second.
pub const BYTES_PER_SECOND: u64 = 1_000_000;

/// A request may end this much before its deadline.
pub const EARLY: Duration = Duration::from_secs(1);

/// How a node reaches a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// Over their own link.
    Direct,
    /// Through another member.
    Relayed,
    /// Over their own link, after it has waited for the holders with newer data.
    Stale,
}

/// Checks a request for `key` at `asked` that has not ended at `now`, and that `holder` could have
/// answered since `since`. `transfer`: how long all answers in progress together take on their way.
///
/// # Errors
/// The request should have ended.
pub fn check(
    now: Duration,
    asked: &NodeName,
    key: &Key,
    holder: &NodeName,
    way: Way,
    answerable_since: Duration,
    transfer: Duration,
) -> Result<(), Violation> {
    let waited = now.saturating_sub(answerable_since);
    let soon = if way == Way::Direct { SOON } else { RELAYED };
    if waited <= soon + transfer {
        return Ok(());
    }
    let detail = format!(
        "{asked} has not answered a request for {key}, although the holder {holder} has been \
         reachable for {waited:?}"
    );
    let due = answerable_since + if way == Way::Relayed { CUT_NOTICED } else { Duration::ZERO };
    Err(Violation::safety(21, detail).since(due))
}

/// Checks an `error` after which a request for `key` at `asked` ended, when it had waited for `took` of at most
/// `patience`. Nodes that could not be reached may come back until then.
///
/// # Errors
/// The request gave up too early.
pub fn check_end(
    asked: &str,
    key: &Key,
    error: &RouteError,
    took: Duration,
    patience: Duration,
) -> Result<(), Violation> {
    let RouteError::Failed { attempts, .. } = error else { return Ok(()) };
    // A node that was reached, and whose answer broke off, is not asked for ever.
    let never_reached = |error: &AttemptError| match error {
        AttemptError::Unreachable(why) => !why.contains("broke") && !why.contains("was interrupted"),
        _ => false,
    };
    let gave_up = !attempts.is_empty() && attempts.iter().all(|attempt| never_reached(&attempt.error));
    if !gave_up || took + EARLY >= patience {
        return Ok(());
    }
    Err(Violation::safety(
        21,
        format!("{asked} gave up on {key} after {took:?}, before the timeout of {patience:?}: {error}"),
    ))
}
