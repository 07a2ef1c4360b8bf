//! Decides whether an origin is slow or down, and so whether a request waits for it. Pure.
//!
//! | observation | conclusion |
//! | --- | --- |
//! | a request is silent for less than [`SILENCE_MAX`](crate::provider::silence::SILENCE_MAX) | none: the origin may be slow |
//! | it stays silent, or ends with a slow error | its key has failed |
//! | two keys have failed, and nothing has responded since they fell silent | the origin is down |
//! | any response, however late | the origin is up |
//!
//! Requests do not wait for a key that has failed, or for an origin that is down. A quick error fails its request but is not
//! recorded here, because the next request can ask again without a wait.
//!
//! A key that has failed while its origin responds is *isolated*. It stays isolated for as long as its own probes fail, so the next CI job
//! does not wait for it again. Those probes say nothing about the origin.
//!
//! Only this node's own requests count. A silence at another node is a reason to probe; see `request/suspicion.rs`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{key::Key, provider::Scope, util::ttl_map::TtlMap};

/// An origin is suspected after this long without a byte. The probes that start then fail before a client retries after 25 s.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(4_500);
/// The minimum time between two suspicions of one origin or key. It bounds the probes that a slow origin gets.
const SUSPICION_INTERVAL: Duration = Duration::from_secs(10);
/// How long a request waits after a known failure, in case the origin is back.
pub(crate) const RECOVERY_WAIT: Duration = Duration::from_millis(250);
/// A check of a distant origin gets up to this long instead.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(1);
/// The failed keys at which their origin is down.
const DOWN_KEYS: usize = 2;
/// How long a failure counts unless a probe confirms it. It spans the start and the failure of the first periodic probe.
const FAILURE_TTL: Duration = Duration::from_secs(45);
/// The minimum time between two probes that requests cause at one origin.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const ORIGINS_MAX: usize = 1_024;
const ISOLATED_MAX: usize = 4_096;
/// The isolated subjects that are probed, each on one connection. The isolation of further ones expires.
const WATCHED_MAX: usize = 128;
/// How long an isolated subject is probed after a request for it has last failed. It spans the time between CI jobs.
const WATCH_TTL: Duration = Duration::from_secs(3_600);
const ORIGIN_TTL: Duration = Duration::from_secs(24 * 3_600);

/// What a request to an origin asks about. A listing of one git branch can succeed while that of all references fails.
pub(crate) type Subject = (Key, Scope);

/// The circuits of one node. Times are uptimes.
#[derive(Debug)]
pub(crate) struct CircuitBreaker {
    origins: TtlMap<String, Circuit>,
    /// The failures that a response for another key does not end.
    isolated: TtlMap<Subject, ()>,
    /// Those of them that are probed, and until when.
    watched: BTreeMap<Subject, Duration>,
    suspected: TtlMap<Key, ()>,
}

#[derive(Debug, Default)]
struct Circuit {
    last_response: Option<(Duration, Key)>,
    /// At most [`DOWN_KEYS`] keys that have failed since then.
    failed: BTreeSet<Key>,
    open_until: Duration,
    next_probe: Duration,
    next_wait: Duration,
    next_suspicion: Duration,
    /// How long the last successful check took.
    latency: Option<Duration>,
}

impl Default for CircuitBreaker {
    fn default() -> Self {
        Self {
            origins: TtlMap::new(ORIGINS_MAX),
            isolated: TtlMap::new(ISOLATED_MAX),
            watched: BTreeMap::new(),
            suspected: TtlMap::new(ISOLATED_MAX),
        }
    }
}

impl CircuitBreaker {
    /// Returns whether `subject` has failed, or its origin is down.
    pub(crate) fn has_failed(&self, now: Duration, origin: &str, subject: &Subject) -> bool {
        if self.isolated.get(subject, now).is_some() {
            return true;
        }
        let Some(circuit) = self.origins.get(&origin.to_owned(), now) else { return false };
        now < circuit.open_until && (circuit.failed.len() == DOWN_KEYS || circuit.failed.contains(&subject.0))
    }

    pub(crate) fn is_down(&self, now: Duration, origin: &str) -> bool {
        let circuit = self.origins.get(&origin.to_owned(), now);
        circuit.is_some_and(|circuit| now < circuit.open_until && circuit.failed.len() == DOWN_KEYS)
    }

    /// Returns whether some key of `origin` has failed, and nothing has responded since it fell silent.
    pub(crate) fn has_any_failed(&self, now: Duration, origin: &str) -> bool {
        let circuit = self.origins.get(&origin.to_owned(), now);
        circuit.is_some_and(|circuit| now < circuit.open_until && !circuit.failed.is_empty())
    }

    /// Records the failure of a request that has been `silent` for this long.
    pub(crate) fn record_failure(&mut self, now: Duration, origin: &str, subject: &Subject, silent: Duration) {
        if !self.record_silence(now, origin, &subject.0, silent) {
            self.isolate(now, subject);
        }
    }

    /// Counts a failure against the origin, unless that has responded during the silence. Returns whether it counts.
    pub(crate) fn record_silence(&mut self, now: Duration, origin: &str, key: &Key, silent: Duration) -> bool {
        let circuit = self.circuit(now, origin);
        if circuit.last_response.as_ref().is_some_and(|(at, _)| *at + silent > now) {
            return false;
        }
        if circuit.open_until <= now {
            circuit.failed.clear();
        }
        if circuit.failed.len() < DOWN_KEYS {
            circuit.failed.insert(key.clone());
        }
        circuit.open_until = now + FAILURE_TTL;
        true
    }

    /// Makes `subject` count as failed until it gets a response itself.
    pub(crate) fn isolate(&mut self, now: Duration, subject: &Subject) {
        self.isolated.insert(subject.clone(), (), now, FAILURE_TTL);
    }

    pub(crate) fn end_isolation(&mut self, subject: &Subject) {
        self.isolated.remove(subject);
    }

    /// Renews the isolation of `subject` after a failed probe, unless a response has already ended it.
    pub(crate) fn confirm_isolation(&mut self, now: Duration, subject: &Subject) {
        if self.isolated.get(subject, now).is_some() {
            self.isolate(now, subject);
        }
    }

    /// Returns whether the caller has to probe `subject`, whose request has just failed, while [`Self::continue_watch`] says so.
    pub(crate) fn begin_watch(&mut self, now: Duration, subject: &Subject) -> bool {
        let is_full = self.watched.len() == WATCHED_MAX && !self.watched.contains_key(subject);
        if is_full || self.isolated.get(subject, now).is_none() {
            return false;
        }
        self.watched.insert(subject.clone(), now + WATCH_TTL).is_none()
    }

    /// Returns whether `subject` needs another probe. Otherwise its watch has ended.
    pub(crate) fn continue_watch(&mut self, now: Duration, subject: &Subject) -> bool {
        let is_wanted = self.watched.get(subject).is_some_and(|until| now < *until);
        if is_wanted && self.isolated.get(subject, now).is_some() {
            return true;
        }
        self.watched.remove(subject);
        false
    }

    /// Ends the outage of `origin`.
    pub(crate) fn record_response(&mut self, now: Duration, origin: &str, key: &Key) {
        let circuit = self.circuit(now, origin);
        circuit.last_response = Some((now, key.clone()));
        circuit.failed.clear();
    }

    pub(crate) fn record_latency(&mut self, now: Duration, origin: &str, latency: Duration) {
        self.circuit(now, origin).latency = Some(latency);
    }

    /// Returns how long a check after a failure waits: enough for the origin to answer as it did before, on a new connection.
    pub(crate) fn recovery_wait(&self, now: Duration, origin: &str) -> Duration {
        let latency = self.origins.get(&origin.to_owned(), now).and_then(|circuit| circuit.latency);
        (3 * latency.unwrap_or(RECOVERY_WAIT)).clamp(RECOVERY_WAIT, RECOVERY_WAIT_MAX)
    }

    /// Returns the key that has last got a response. A probe of it tells one hanging key from a hanging origin.
    pub(crate) fn last_good(&self, now: Duration, origin: &str) -> Option<Key> {
        let (_, key) = self.origins.get(&origin.to_owned(), now)?.last_response.as_ref()?;
        Some(key.clone())
    }

    /// Returns whether a probe may start now, and if so counts it.
    pub(crate) fn admit_probe(&mut self, now: Duration, origin: &str) -> bool {
        let circuit = self.circuit(now, origin);
        if now < circuit.next_probe {
            return false;
        }
        circuit.next_probe = now + PROBE_INTERVAL;
        true
    }

    /// Returns whether a request may wait for a probe, and if so counts it. All `members` together allow as many waits as one node.
    pub(crate) fn admit_wait(&mut self, now: Duration, origin: &str, members: usize) -> bool {
        let circuit = self.circuit(now, origin);
        if now < circuit.next_wait {
            return false;
        }
        circuit.next_wait = now + PROBE_INTERVAL.saturating_mul(members.try_into().unwrap_or(u32::MAX));
        true
    }

    /// Returns whether `origin` has responded to anything too recently to be suspected.
    pub(crate) fn is_responsive(&self, now: Duration, origin: &str) -> bool {
        let last = self.origins.get(&origin.to_owned(), now).and_then(|circuit| circuit.last_response.as_ref());
        last.is_some_and(|(at, _)| *at + SUSPECT_AFTER > now)
    }

    /// Returns whether a suspicion of `origin` is worth probes, and if so counts it.
    pub(crate) fn admit_suspicion(&mut self, now: Duration, origin: &str) -> bool {
        let is_down = self.is_down(now, origin);
        let circuit = self.circuit(now, origin);
        if is_down || now < circuit.next_suspicion {
            return false;
        }
        circuit.next_suspicion = now + SUSPICION_INTERVAL;
        true
    }

    /// As [`Self::admit_suspicion`], for one key.
    pub(crate) fn admit_suspicion_of_key(&mut self, now: Duration, key: &Key) -> bool {
        if self.suspected.get(key, now).is_some() {
            return false;
        }
        self.suspected.insert(key.clone(), (), now, SUSPICION_INTERVAL);
        true
    }

    fn circuit(&mut self, now: Duration, origin: &str) -> &mut Circuit {
        let origin = origin.to_owned();
        if self.origins.get(&origin, now).is_none() {
            self.origins.insert(origin.clone(), Circuit::default(), now, ORIGIN_TTL);
        }
        self.origins.get_mut(&origin, now).expect("it has just been inserted")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::silence::SILENCE_MAX;

    const NOW: Duration = Duration::from_secs(100);

    fn subject(name: &str) -> Subject {
        (Key::new(name).unwrap(), Scope::all())
    }

    fn fail(breaker: &mut CircuitBreaker, now: Duration, name: &str) {
        breaker.record_failure(now, "origin", &subject(name), SILENCE_MAX);
    }

    fn failed(breaker: &CircuitBreaker, now: Duration) -> String {
        ["a", "b", "c"].into_iter().filter(|name| breaker.has_failed(now, "origin", &subject(name))).collect()
    }

    #[test]
    fn an_origin_is_down_from_its_second_failed_key_until_any_response() {
        let mut breaker = CircuitBreaker::default();
        for (name, expected) in [("a", "a"), ("a", "a"), ("b", "abc")] {
            fail(&mut breaker, NOW, name);
            assert_eq!(failed(&breaker, NOW), expected);
        }
        assert!(!breaker.has_failed(NOW, "other", &subject("c")));
        breaker.record_response(NOW, "origin", &subject("c").0);
        assert_eq!(failed(&breaker, NOW), "");
    }

    #[test]
    fn keys_that_hang_while_their_origin_responds_fail_alone() {
        let mut breaker = CircuitBreaker::default();
        breaker.record_response(NOW - SILENCE_MAX / 2, "origin", &subject("c").0);
        fail(&mut breaker, NOW, "a");
        fail(&mut breaker, NOW, "b");
        breaker.record_response(NOW, "origin", &subject("c").0);
        assert_eq!(failed(&breaker, NOW), "ab");
        assert!(!breaker.has_failed(NOW, "origin", &(subject("a").0, Scope::from_iter(["HEAD"]))));
        breaker.end_isolation(&subject("a"));
        assert_eq!(failed(&breaker, NOW), "b");
    }

    #[test]
    fn failed_probes_keep_a_key_isolated_until_its_watch_expires() {
        let mut breaker = CircuitBreaker::default();
        assert!(!breaker.begin_watch(NOW, &subject("a")), "it is not isolated");
        breaker.isolate(NOW, &subject("a"));
        assert_eq!([(); 2].map(|()| breaker.begin_watch(NOW, &subject("a"))), [true, false]);
        let mut now = NOW;
        while breaker.continue_watch(now, &subject("a")) {
            now += SILENCE_MAX;
            breaker.confirm_isolation(now, &subject("a"));
            assert_eq!(failed(&breaker, now), "a");
        }
        assert_eq!(now, NOW + WATCH_TTL);
        assert_eq!(failed(&breaker, now + FAILURE_TTL), "");
    }

    #[test]
    fn a_response_ends_a_watch_and_makes_room_for_another() {
        let mut breaker = CircuitBreaker::default();
        for number in 0..=WATCHED_MAX {
            breaker.isolate(NOW, &subject(&number.to_string()));
            assert_eq!(breaker.begin_watch(NOW, &subject(&number.to_string())), number < WATCHED_MAX);
        }
        breaker.end_isolation(&subject("0"));
        breaker.confirm_isolation(NOW, &subject("0"));
        assert!(!breaker.continue_watch(NOW, &subject("0")));
        assert!(breaker.begin_watch(NOW, &subject(&WATCHED_MAX.to_string())));
    }

    #[test]
    fn an_unconfirmed_failure_expires_and_does_not_add_to_a_later_one() {
        let mut breaker = CircuitBreaker::default();
        fail(&mut breaker, NOW, "a");
        fail(&mut breaker, NOW + FAILURE_TTL, "b");
        assert_eq!(failed(&breaker, NOW + FAILURE_TTL), "b");
    }

    #[test]
    fn the_wait_for_a_recovery_follows_the_latency_within_bounds() {
        let mut breaker = CircuitBreaker::default();
        for (latency, wait) in [(1, 250), (200, 600), (8_000, 1_000)] {
            breaker.record_latency(NOW, "origin", Duration::from_millis(latency));
            assert_eq!(breaker.recovery_wait(NOW, "origin").as_millis(), wait);
        }
    }

    #[test]
    fn each_of_ten_members_allows_a_tenth_of_the_waits() {
        let mut breaker = CircuitBreaker::default();
        let times = [NOW, NOW + 9 * PROBE_INTERVAL, NOW + 10 * PROBE_INTERVAL];
        assert_eq!(times.map(|now| breaker.admit_wait(now, "origin", 10)), [true, false, true]);
    }

    #[test]
    fn suspicions_are_spaced_and_end_once_the_origin_is_down() {
        let mut breaker = CircuitBreaker::default();
        let times = [NOW, NOW + SUSPICION_INTERVAL / 2, NOW + SUSPICION_INTERVAL];
        assert_eq!(times.map(|now| breaker.admit_suspicion(now, "origin")), [true, false, true]);
        let later = NOW + 2 * SUSPICION_INTERVAL;
        fail(&mut breaker, later, "a");
        fail(&mut breaker, later, "b");
        assert!(!breaker.admit_suspicion(later, "origin"));
    }

    #[test]
    fn probes_are_spaced() {
        let mut breaker = CircuitBreaker::default();
        assert_eq!([NOW, NOW, NOW + PROBE_INTERVAL].map(|now| breaker.admit_probe(now, "origin")), [true, false, true]);
    }
}
