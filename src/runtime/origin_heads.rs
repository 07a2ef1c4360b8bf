//! HEAD requests to origins, for keys that no node holds: how many at once, and which not again for
//! a while.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::Semaphore;

use crate::{key::Key, provider::UpdateError, util::expiry_map::ExpiryMap};

/// HEAD requests to origins at once.
const AT_ONCE: usize = 16;
/// Keys whose refusals are remembered; beyond this, those that expire first are dropped.
const REFUSALS_MAX: usize = 10_000;
/// The longest wait that an origin can impose.
const LATER_MAX: Duration = Duration::from_secs(3600);

/// The limits for HEAD requests of this node to origins.
#[derive(Debug)]
pub(crate) struct OriginHeads {
    pub(crate) places: Semaphore,
    /// Until when origins are not asked about a key again.
    refused: Mutex<ExpiryMap>,
}

impl Default for OriginHeads {
    fn default() -> Self {
        Self { places: Semaphore::new(AT_ONCE), refused: Mutex::default() }
    }
}

impl OriginHeads {
    /// Whether the origin has denied or refused `key` recently.
    pub(crate) fn is_refused(&self, now: Duration, key: &Key) -> bool {
        self.refused().get(key).is_some_and(|until| now < until)
    }

    /// Remembers the origin's answer about `key` for `ttl`, if `error` is an answer.
    pub(crate) fn note(&self, now: Duration, key: &Key, error: &UpdateError, ttl: Duration) {
        let pause = match error {
            UpdateError::NotFound | UpdateError::Forbidden(_) => ttl,
            UpdateError::Later { after, .. } => (*after).min(LATER_MAX),
            _ => return,
        };
        let mut refused = self.refused();
        refused.take_due(now, 2);
        refused.set(key, now + pause);
        if refused.len() > REFUSALS_MAX {
            refused.take_first();
        }
    }

    fn refused(&self) -> MutexGuard<'_, ExpiryMap> {
        self.refused.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Key {
        Key::new(format!("k{number}")).unwrap()
    }

    #[test]
    fn an_answer_of_the_origin_is_remembered_for_its_time_and_a_failure_is_not() {
        let (origin_heads, ttl, second) = (OriginHeads::default(), Duration::from_secs(30), Duration::from_secs(1));
        let later = |after| UpdateError::Later { reason: "busy".into(), after };
        for (error, remembered) in [
            (UpdateError::NotFound, ttl),
            (UpdateError::Forbidden("403".into()), ttl),
            (later(5 * second), 5 * second),
            (later(Duration::MAX), LATER_MAX),
            (UpdateError::Unavailable("down".into()), Duration::ZERO),
        ] {
            origin_heads.note(second, &key(1), &error, ttl);
            assert_eq!(origin_heads.is_refused(second, &key(1)), !remembered.is_zero(), "{error}");
            assert!(!origin_heads.is_refused(second + remembered, &key(1)), "{error}");
            origin_heads.refused().remove(&key(1));
        }
    }

    #[test]
    fn the_memory_is_bounded() {
        let origin_heads = OriginHeads::default();
        for number in 0..REFUSALS_MAX + 5 {
            origin_heads.note(
                Duration::ZERO,
                &key(number),
                &UpdateError::NotFound,
                Duration::from_secs(number as u64 + 1),
            );
        }
        assert_eq!(origin_heads.refused().len(), REFUSALS_MAX);
        assert!(!origin_heads.is_refused(Duration::ZERO, &key(0)), "the first to expire went first");
    }
}
