//! 12: an acknowledged intent holds at once at the node that acknowledged it, even if clocks are wrong,
//! as long as that node knew all earlier intents about the key.

use datad_gossip::key::Key;

use crate::model::{Intended, Violation};

/// Checks an intent about `key` that `asked` has just acknowledged. `holds`: the pins of that node
/// agree with it. `others` are all other intents about the key.
///
/// # Errors
/// It does not hold.
pub fn check<'a>(
    asked: &str,
    key: &Key,
    last: &Intended,
    holds: bool,
    mut others: impl Iterator<Item = &'a Intended>,
) -> Result<(), Violation> {
    let knew = |other: &Intended| {
        let ended = other.ended.as_ref();
        ended.is_some_and(|(at, known_by)| *at < last.began && known_by.iter().any(|name| name.as_str() == asked))
    };
    if holds || !others.all(knew) {
        return Ok(());
    }
    let kind = last.kind;
    Err(Violation::safety(12, format!("{asked} acknowledged a {kind:?} of {key}, but has not applied it")))
}
