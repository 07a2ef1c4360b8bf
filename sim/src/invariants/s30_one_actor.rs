//! 30: an actor of a key has a number of its own, above that of the one before. While nodes only come and go as they should,
//! it is alone, and knows what that one handed over.

use std::time::Duration;

use datad_gossip::{MessageError, key::Key};

use crate::model::Violation;

/// Checks the number of an actor that begins. `before`: that of the one which handed over to it.
///
/// # Errors
/// The number is not larger.
pub fn check_begin(key: &Key, fence: u64, before: Option<u64>) -> Result<(), Violation> {
    match before.filter(|before| fence <= *before) {
        Some(before) => {
            violated(format!("the fencing token of {key} did not increase in an actor handoff: {before}, then {fence}"))
        }
        None => Ok(()),
    }
}

/// Checks a reply of the actor with this number. `is_new`: no caller has got the same one.
///
/// # Errors
/// Two actors have this number.
pub fn check_reply(key: &Key, fence: u64, is_new: bool) -> Result<(), Violation> {
    if is_new { Ok(()) } else { violated(format!("two actors of {key} have the same fencing token {fence}")) }
}

/// Checks that an actor counts on. `before`: the largest count that a caller had got before this one asked.
///
/// # Errors
/// It has forgotten something.
pub fn check_memory(key: &Key, before: u64, count: u64) -> Result<(), Violation> {
    if count > before {
        Ok(())
    } else {
        violated(format!("the actor of {key} lost state: its counter returned {count} after {before}"))
    }
}

/// Checks on which machines actors of a key run.
///
/// # Errors
/// There are several.
pub fn check_alone(key: &Key, machines: &[usize]) -> Result<(), Violation> {
    if machines.len() <= 1 { Ok(()) } else { violated(format!("{key} has concurrent actors on machines {machines:?}")) }
}

/// Checks a call that failed after it had `waited`. Calls wait for a move, which may outlast only a short `timeout`.
pub(crate) fn check_failure(
    key: &Key,
    error: &MessageError,
    waited: Duration,
    timeout: Duration,
) -> Result<(), Violation> {
    const MOVE_MAX: Duration = Duration::from_secs(30);
    if (timeout..MOVE_MAX).contains(&waited) {
        Ok(())
    } else {
        violated(format!("a call to {key} failed after {waited:?}: {error}"))
    }
}

fn violated(detail: String) -> Result<(), Violation> {
    Err(Violation::safety(30, detail))
}
