//! Recognizes a client's retry of a request that it has abandoned during a check of the origin. Pure.
//!
//! A retry counts as having arrived with its first attempt, so it joins that attempt's check. Otherwise, if a check stays valid for less
//! than the client's timeout, each attempt would wait for a new check, and fail if the origin answers just after that timeout.

use std::time::Duration;

use crate::{key::Key, util::ttl_map::TtlMap};

/// A client that leaves sooner has not timed out. The shortest usual timeout is 5 s.
pub(crate) const CLIENT_TIMEOUT_MIN: Duration = Duration::from_secs(4);
/// How soon a retry follows. pip's longest backoff is 4 s.
const RETRY_WITHIN: Duration = Duration::from_secs(5);
/// How long the attempts of one request may go on. It bounds the age that they add to a response.
const ATTEMPTS_WITHIN: Duration = Duration::from_secs(60);
const ABANDONED_MAX: usize = 4_096;

/// A client's id, and the key that it has requested.
pub(crate) type ClientRequest = (Vec<u8>, Key);

/// The abandoned requests of one node. Times are uptimes.
#[derive(Debug)]
pub(crate) struct Retries(TtlMap<ClientRequest, Abandoned>);

#[derive(Debug, Clone, Copy, Default)]
struct Abandoned {
    /// Jobs behind one address have the same id. Each abandoned request has one retry.
    requests: usize,
    /// The latest arrival among their first attempts.
    arrival: Duration,
}

impl Default for Retries {
    fn default() -> Self {
        Self(TtlMap::new(ABANDONED_MAX))
    }
}

impl Retries {
    /// Returns when the first attempt of a request has arrived, which is `now` unless it is a retry.
    pub(crate) fn first_arrival(&mut self, now: Duration, request: &ClientRequest) -> Duration {
        match self.0.get_mut(request, now) {
            Some(abandoned) if abandoned.requests > 0 && now < abandoned.arrival + ATTEMPTS_WITHIN => {
                abandoned.requests -= 1;
                abandoned.arrival
            }
            _ => now,
        }
    }

    pub(crate) fn record_abandoned(&mut self, now: Duration, request: ClientRequest, first_arrival: Duration) {
        let earlier = self.0.get(&request, now).copied().filter(|earlier| earlier.requests > 0).unwrap_or_default();
        let abandoned = Abandoned { requests: earlier.requests + 1, arrival: earlier.arrival.max(first_arrival) };
        self.0.insert(request, abandoned, now, RETRY_WITHIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(client: &str, key: &str) -> ClientRequest {
        (client.into(), Key::new(key).unwrap())
    }

    #[test]
    fn only_a_prompt_repetition_by_the_same_client_is_a_retry() {
        let s = Duration::from_secs;
        for (first, now, client, key, expected) in [
            (85, 104, "a", "k", 85),
            (85, 105, "a", "k", 105),
            (85, 100, "b", "k", 100),
            (85, 100, "a", "l", 100),
            (40, 100, "a", "k", 100),
        ] {
            let mut retries = Retries::default();
            retries.record_abandoned(s(100), request("a", "k"), s(first));
            assert_eq!(
                retries.first_arrival(s(now), &request(client, key)),
                s(expected),
                "{first} {now} {client} {key}"
            );
        }
    }

    #[test]
    fn each_abandoned_request_has_one_retry_which_accepts_no_check_from_before_any_of_them() {
        let s = Duration::from_secs;
        let mut retries = Retries::default();
        retries.record_abandoned(s(100), request("a", "k"), s(87));
        retries.record_abandoned(s(100), request("a", "k"), s(85));
        assert_eq!([(); 3].map(|()| retries.first_arrival(s(101), &request("a", "k"))), [87, 87, 101].map(s));
    }
}
