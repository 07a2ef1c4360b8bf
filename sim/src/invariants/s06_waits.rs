//! 6: a node that the upstream told to wait does not ask for the key before that time is over,
//! unless a client demands an update.

use std::time::Duration;

use datad_gossip::key::Key;

use crate::model::Violation;

/// Checks a fetch of `key` by `node` at `now`. `until`: when the upstream wants to be asked again.
///
/// # Errors
/// It is too early.
pub fn check(node: &str, key: &Key, now: Duration, until: Option<Duration>) -> Result<(), Violation> {
    match until.filter(|until| now < *until) {
        Some(until) => {
            let detail = format!("{node} fetched {key}, although the origin asked it not to retry before {until:?}");
            Err(Violation::safety(6, detail).belated())
        }
        None => Ok(()),
    }
}

/// Checks when `node` has `told` a client to ask for `key` again, while the upstream's time has `left` to run.
///
/// # Errors
/// The client would come too early.
pub fn check_told(node: &str, key: &Key, told: Duration, left: Duration) -> Result<(), Violation> {
    if told + Duration::from_secs(2) >= left {
        return Ok(());
    }
    Err(Violation::safety(
        6,
        format!(
            "{node} told a client to retry {key} after {told:?}, but the origin's rate limit lasts \
         another {left:?}"
        ),
    ))
}
