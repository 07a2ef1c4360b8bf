//! 12: once healed, no node has a copy that is older than an acknowledged forget of its key.

use std::time::Duration;

use datad_gossip::key::{Key, NodeName};

use crate::model::{CoreSeen, Intended, RequestKind, Violation};

/// Looks for copies that should be gone. `born` tells when the upstream was asked for the data that
/// a node has, at the latest; `None` if it has none.
///
/// # Errors
/// There is one.
pub fn check(
    core: &CoreSeen,
    intents: &[Intended],
    born: impl Fn(&NodeName, &Key) -> Option<Duration>,
) -> Result<(), Violation> {
    for forget in intents.iter().filter(|intended| intended.kind == RequestKind::Forget) {
        let Some((_, confirmed)) = &forget.ended else { continue };
        if !confirmed.iter().any(|name| core.kept_disk_since(name, forget.began)) {
            continue;
        }
        for name in &core.nodes {
            if let Some(born) = born(name, &forget.key).filter(|born| *born < forget.began) {
                let key = &forget.key;
                let began = forget.began;
                let detail = format!(
                    "{name} still has a copy of {key} from {born:?}, although the key was forgotten at {began:?}"
                );
                return Err(Violation::liveness(12, detail).since(began));
            }
        }
    }
    Ok(())
}
