//! 29: the pages of a listing have each key that there is once, in order.

use crate::model::{CoreSeen, Violation};

/// Compares what each node has listed, page by page, with what it knows of each key.
///
/// # Errors
/// A key is missing, or there is one too many.
pub fn check(core: &CoreSeen) -> Result<(), Violation> {
    for node in &core.seen {
        let name = &node.name;
        let listed = core.listed.iter().find(|(name, _)| *name == node.name);
        let Some((_, listed)) = listed else {
            return Err(Violation::liveness(29, format!("{name} did not return a key listing")));
        };
        // Keys of dead members are on the list, too.
        let known = node.located.iter().filter(|located| !located.holders.is_empty());
        if let Some(missing) = known.map(|located| &located.key).find(|key| !listed.contains(key)) {
            return Err(Violation::liveness(29, format!("{missing} is missing from the key listing of {name}")));
        }
        if let Some(pair) = listed.windows(2).find(|pair| pair[0] >= pair[1]) {
            return Err(Violation::liveness(
                29,
                format!("the key listing of {name} is unsorted or has duplicates: {} follows {}", pair[1], pair[0]),
            ));
        }
    }
    Ok(())
}
