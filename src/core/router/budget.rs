//! A retry budget, so that retries and hedges do not multiply the load during a failure.
//!
//! Each request deposits a fraction of a token, and each retry withdraws a whole one (as in Finagle). A few tokens a
//! second are free, so that a quiet node can fail over. Retries are thus at most a fifth of the load plus those tokens.

use std::{sync::Mutex, time::Duration};

/// The deposit of a request, in hundredths of a token: retries may be a fifth of the load.
const SHARE_PER_REQUEST: u64 = 20;
/// The free deposit, in hundredths of a token a second.
const FREE_PER_SECOND: u64 = 2_000;
/// The most that the bucket holds, and what a node starts with, in hundredths of a token.
const BUCKET_MAX: u64 = 10_000;
const TOKEN: u64 = 100;

/// The bucket. Locked for a few instructions at a time.
#[derive(Debug)]
pub(crate) struct RetryBudget(Mutex<Bucket>);

#[derive(Debug)]
struct Bucket {
    level: u64,
    share: u64,
    free_per_second: u64,
    filled_at: Duration,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self(Mutex::new(Bucket {
            level: BUCKET_MAX,
            share: SHARE_PER_REQUEST,
            free_per_second: FREE_PER_SECOND,
            filled_at: Duration::ZERO,
        }))
    }
}

impl RetryBudget {
    /// Creates a budget that starts with ten tokens and gets none for free. A request deposits half as much, for tokens that cover two retries.
    pub(crate) fn earned() -> Self {
        Self(Mutex::new(Bucket {
            level: 10 * TOKEN,
            share: SHARE_PER_REQUEST / 2,
            free_per_second: 0,
            filled_at: Duration::ZERO,
        }))
    }

    /// Records a request.
    pub(crate) fn deposit(&self) {
        let mut bucket = self.0.lock().expect("no panic under this lock");
        bucket.level = (bucket.level + bucket.share).min(BUCKET_MAX);
    }

    /// Takes a token for a retry, and returns whether there was one.
    pub(crate) fn withdraw(&self, now: Duration) -> bool {
        let mut bucket = self.0.lock().expect("no panic under this lock");
        let since = now.saturating_sub(bucket.filled_at);
        let free = u64::try_from(since.as_millis()).unwrap_or(u64::MAX).saturating_mul(bucket.free_per_second) / 1_000;
        if free > 0 {
            bucket.level = bucket.level.saturating_add(free).min(BUCKET_MAX);
            bucket.filled_at = now;
        }
        let allowed = bucket.level >= TOKEN;
        if allowed {
            bucket.level -= TOKEN;
        }
        allowed
    }

    /// Refunds the token of an attempt that never left this node.
    pub(crate) fn give_back(&self) {
        let mut bucket = self.0.lock().expect("no panic under this lock");
        bucket.level = bucket.level.saturating_add(TOKEN).min(BUCKET_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_bounded_by_a_share_of_the_load_and_some_free_tokens() {
        let budget = RetryBudget::default();
        let at = |seconds| Duration::from_secs(seconds);
        let granted = (0..1_000).filter(|_| budget.withdraw(at(0))).count();
        assert_eq!(granted, 100, "what it starts with");
        for _ in 0..50 {
            budget.deposit();
        }
        assert_eq!((0..100).filter(|_| budget.withdraw(at(0))).count(), 10, "a fifth of the requests");
        assert_eq!((0..100).filter(|_| budget.withdraw(at(1))).count(), 20, "the free tokens of a second");
        assert_eq!((0..1_000).filter(|_| budget.withdraw(at(3_600))).count(), 100, "no more than it holds");
    }
}
