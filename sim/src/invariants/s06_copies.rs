//! 6: nodes make further replicas from copies: by itself, a node asks the upstream for a key only if
//! that is pinned, or if all holders have been gone for the repair delay and the key is not disposable.

use datad_gossip::key::{Key, NodeName};

use crate::model::{Begun, Violation};

/// Checks an update that was to copy a new key from peers and has succeeded. `exported`: a node has sent the
/// key since it began, or in a batch for it.
///
/// # Errors
/// The data comes from elsewhere.
pub fn check_source(name: &str, key: &Key, exported: bool) -> Result<(), Violation> {
    if exported {
        return Ok(());
    }
    Err(Violation::safety(6, format!("{name} got {key} without copying it from the peers that it was given")))
}

/// Checks an update that has begun. `holder`: a node that has the key and has served for long enough for
/// all others to know it.
///
/// # Errors
/// The node should have copied the key.
pub fn check(begun: &Begun, holder: Option<&NodeName>) -> Result<(), Violation> {
    match holder.filter(|_| begun.unasked) {
        Some(holder) => {
            let Begun { name, key, .. } = begun;
            Err(Violation::safety(
                6,
                format!("{name} fetched {key} from the origin without a request, although {holder} has a copy"),
            ))
        }
        None => Ok(()),
    }
}

/// Checks an update that has begun. `crashed` is a holder of the key that has crashed within the repair delay.
///
/// # Errors
/// The node should have left the fetch to a client that needs the key.
pub(crate) fn check_lost(begun: &Begun, is_disposable: bool, crashed: Option<&NodeName>) -> Result<(), Violation> {
    let reason = match crashed {
        _ if !begun.unasked => return Ok(()),
        Some(holder) => format!("its holder {holder} may still restart"),
        None if is_disposable => "the key is disposable".to_owned(),
        None => return Ok(()),
    };
    Err(Violation::safety(6, format!("{} fetched {} without a request, although {reason}", begun.name, begun.key)))
}
