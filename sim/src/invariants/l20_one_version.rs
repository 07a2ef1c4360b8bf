//! 20: once healed, all nodes that have a key have the same version of it.

use crate::model::{CoreSeen, Violation};

/// Compares the versions that the holders of each key have.
///
/// # Errors
/// Some have an old one.
pub fn check(core: &CoreSeen) -> Result<(), Violation> {
    match core.keys.iter().zip(&core.versions).find(|(_, versions)| versions.len() > 1) {
        Some((key, versions)) => {
            Err(Violation::liveness(20, format!("the holders of {key} still have different versions: {versions:?}")))
        }
        None => Ok(()),
    }
}
