//! 27: a request or message that must not be repeated reaches one provider or handler, once.

use datad_gossip::key::Key;

use crate::model::Violation;

/// Checks how often providers or handlers have acted on what `node` sent about `key`.
///
/// # Errors
/// More than once.
pub fn check(node: &str, key: &Key, times: usize) -> Result<(), Violation> {
    if times > 1 {
        let detail = format!("{node} sent a non-idempotent request for {key} {times} times");
        return Err(Violation::safety(27, detail));
    }
    Ok(())
}
