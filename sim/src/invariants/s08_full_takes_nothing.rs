//! 8: a node that stays above the high watermark or drains gets no new keys.

use std::time::Duration;

use datad_gossip::key::Key;

use crate::model::Violation;

/// Updates that were about to begin when the node noticed may still begin.
const GRACE: Duration = Duration::from_secs(1);

/// Checks that the node of `machine` may begin to fetch or copy `key`, if it has known for
/// `full_for` that its disk is full. `has_it`: the key is only brought up to date.
///
/// # Errors
/// The key is new there.
pub fn check(machine: &str, key: &Key, full_for: Option<Duration>, has_it: bool) -> Result<(), Violation> {
    match full_for.filter(|full_for| *full_for > GRACE && !has_it) {
        Some(full_for) => {
            let detail =
                format!("{machine} accepted the new key {key}, although its disk has been full for {full_for:?}");
            Err(Violation::safety(8, detail))
        }
        None => Ok(()),
    }
}

/// The same for a node that has been draining `since` then.
///
/// # Errors
/// The key is new there.
pub fn check_drain(
    machine: &str,
    key: &Key,
    since: Option<Duration>,
    now: Duration,
    has_it: bool,
) -> Result<(), Violation> {
    match since.filter(|since| now > *since + GRACE && !has_it) {
        Some(since) => {
            let detail = format!("{machine} accepted the new key {key}, although it has been draining since {since:?}");
            Err(Violation::safety(8, detail).since(since + GRACE))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_on_a_full_disk_is_found_and_an_update_of_an_old_one_is_not() {
        let key = Key::new("a").unwrap();
        let judge = |seconds: Option<u64>, has_it| check("n1", &key, seconds.map(Duration::from_secs), has_it);
        assert_eq!(judge(Some(2), false).unwrap_err().property, 8);
        assert_eq!([judge(Some(2), true), judge(Some(1), false), judge(None, false)], [Ok(()), Ok(()), Ok(())]);
    }
}
