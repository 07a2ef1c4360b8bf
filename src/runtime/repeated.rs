//! Small responses that are repeated for a moment, so that many clients of an object cost its holder little.
//!
//! What must hold: no response is repeated after this node has learned of a change of its key.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use super::cache_key::CacheKey;
use bytes::Bytes;
use http::response;
use tokio::time::Instant;

/// Bytes of all responses that are kept; beyond this, further ones are not.
const BYTES_MAX: usize = 16 << 20;
/// What a response takes beside its body and its request, about.
const ENTRY_BYTES: usize = 1_000;

/// Requests that are remembered, to know which ones come again.
const ASKED_MAX: usize = 1_024;

/// A response that was read to its end.
pub(super) type Complete = (response::Parts, Bytes);

/// The responses, by their requests.
#[derive(Debug, Default)]
pub(super) struct Repeated {
    kept: BTreeMap<CacheKey, Kept>,
    /// When each one is over, the earliest first.
    ends: VecDeque<(Instant, CacheKey)>,
    bytes: usize,
    /// The hashes of the last requests for what this node has.
    asked: Vec<u64>,
}

#[derive(Debug)]
struct Kept {
    response: Complete,
    /// The number of changes of the key that this node knew when it sent the request.
    changes: u64,
    end: Instant,
    /// How many clients have got it since its holder was told of clients.
    uses: usize,
}

impl Repeated {
    /// The response to an equal request, if it still stands. `changes`: the number of changes of the key that this node knows.
    pub(super) fn get(&mut self, same: &CacheKey, changes: u64) -> Option<Complete> {
        let kept = self.kept.get_mut(same).filter(|kept| kept.changes == changes && Instant::now() < kept.end)?;
        kept.uses += 1;
        Some(kept.response.clone())
    }

    /// How many clients have got the last response since this was called last.
    pub(super) fn take_uses(&mut self, same: &CacheKey) -> usize {
        self.kept.get_mut(same).map_or(0, |kept| std::mem::take(&mut kept.uses))
    }

    /// Whether there was an equal request lately. Remembers this one.
    pub(super) fn is_asked_again(&mut self, same: &CacheKey) -> bool {
        let mut hasher = DefaultHasher::new();
        same.hash(&mut hasher);
        let hash = hasher.finish();
        self.asked.resize(ASKED_MAX, 0);
        std::mem::replace(&mut self.asked[hash as usize % ASKED_MAX], hash) == hash
    }

    /// Keeps a response for this time. `changes`: the number from before its request was sent.
    pub(super) fn keep(&mut self, same: &CacheKey, response: &Complete, changes: u64, lasts: Duration) {
        let now = Instant::now();
        let over = self.ends.partition_point(|(end, _)| *end <= now);
        for (end, old) in self.ends.drain(..over).collect::<Vec<_>>() {
            if self.kept.get(&old).is_some_and(|kept| kept.end == end) {
                self.drop_one(&old);
            }
        }
        self.drop_one(same);
        let bytes = size(same, response);
        if lasts.is_zero() || self.bytes + bytes > BYTES_MAX {
            return;
        }
        let end = now + lasts;
        self.bytes += bytes;
        self.ends.push_back((end, same.clone()));
        self.kept.insert(same.clone(), Kept { response: response.clone(), changes, end, uses: 0 });
    }

    fn drop_one(&mut self, same: &CacheKey) {
        if let Some(kept) = self.kept.remove(same) {
            self.bytes -= size(same, &kept.response);
        }
    }
}

fn size(same: &CacheKey, (_, body): &Complete) -> usize {
    2 * same.bytes() + body.len() + ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use http::Response;

    use super::*;

    const LASTS: Duration = Duration::from_secs(1);

    fn response(bytes: usize) -> Complete {
        (Response::new(()).into_parts().0, vec![0; bytes].into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_repeated_for_a_moment_until_its_key_changes() {
        let mut repeated = Repeated::default();
        repeated.keep(&CacheKey::of("a"), &response(5), 3, LASTS);
        assert_eq!(repeated.get(&CacheKey::of("a"), 3).unwrap().1.len(), 5);
        assert!(repeated.get(&CacheKey::of("a"), 4).is_none() && repeated.get(&CacheKey::of("b"), 3).is_none());
        assert_eq!((repeated.take_uses(&CacheKey::of("a")), repeated.take_uses(&CacheKey::of("a"))), (1, 0));
        tokio::time::advance(LASTS).await;
        assert!(repeated.get(&CacheKey::of("a"), 3).is_none());
        repeated.keep(&CacheKey::of("a"), &response(5), 3, Duration::ZERO);
        assert!(repeated.get(&CacheKey::of("a"), 3).is_none());
    }

    #[test]
    fn requests_that_come_again_are_known() {
        let mut repeated = Repeated::default();
        assert_eq!(
            [&CacheKey::of("a"), &CacheKey::of("a"), &CacheKey::of("b"), &CacheKey::of("a"), &CacheKey::of("b")]
                .map(|same| repeated.is_asked_again(same)),
            [false, true, false, true, true]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_bytes_that_are_kept_are_bounded_and_end() {
        let mut repeated = Repeated::default();
        for round in 0..3 {
            for number in 0..40u8 {
                repeated.keep(&CacheKey::of(&number.to_string()), &response(1 << 20), 0, LASTS);
                repeated.keep(&CacheKey::of(&number.to_string()), &response(1 << 20), 0, LASTS);
            }
            assert!(repeated.bytes <= BYTES_MAX && repeated.kept.len() == 15, "{round}: {}", repeated.bytes);
            tokio::time::advance(LASTS).await;
        }
        repeated.keep(&CacheKey::of("a"), &response(1), 0, LASTS);
        assert_eq!(
            (repeated.kept.len(), repeated.ends.len(), repeated.bytes),
            (1, 1, 1 + 2 * CacheKey::of("a").bytes() + ENTRY_BYTES)
        );
    }
}
