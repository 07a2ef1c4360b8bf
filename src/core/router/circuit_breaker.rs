//! A circuit breaker for each origin, so that a hanging origin does not add its timeout to every request.
//!
//! A timeout opens the circuit. Requests then skip validation, while background probes repeat it for a few keys. Any response
//! closes the circuit, except for keys that are still being probed. The key that last succeeded is probed too, so one slow key
//! does not make a healthy origin's other keys stale. Quick failures open nothing: they cost no waiting.
//!
//! Names without a copy cannot be probed. Once two names in a row have timed out, the origin *hangs*, and requests that have a
//! fallback wait only briefly.

use std::{collections::BTreeMap, time::Duration};

use crate::key::Key;

/// Keys of one origin that are probed concurrently.
const PROBES_MAX: usize = 8;
/// A probe ends when no request has needed its result for this long.
const PROBE_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Beyond this many origins, those without probes are forgotten.
const ORIGINS_MAX: usize = 1_024;

/// The circuits, by origin. Times are uptimes.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker(BTreeMap<String, Circuit>);

#[derive(Debug, Default)]
struct Circuit {
    /// Implies that there is a probe.
    is_open: bool,
    /// When a request last needed each probe.
    probes: BTreeMap<Key, Duration>,
    last_good: Option<Key>,
    /// The first name that has timed out since the last response.
    first_silent: Option<Key>,
    hangs_until: Duration,
}

/// Whether a request may wait for the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Passage {
    Allowed,
    Blocked,
    /// It may not, and the caller must start a probe of its key.
    BlockedStartProbe,
}

impl CircuitBreaker {
    pub(crate) fn admit(&mut self, now: Duration, origin: &str, key: &Key) -> Passage {
        let Some(circuit) = self.0.get_mut(origin) else { return Passage::Allowed };
        if let Some(needed) = circuit.probes.get_mut(key) {
            *needed = now;
            Passage::Blocked
        } else if !circuit.is_open {
            Passage::Allowed
        } else if circuit.add_probe(now, key) {
            Passage::BlockedStartProbe
        } else {
            for needed in circuit.probes.values_mut() {
                *needed = now;
            }
            Passage::Blocked
        }
    }

    /// Opens the circuit, and returns the keys for which the caller must start probes.
    pub(crate) fn timed_out(&mut self, now: Duration, origin: &str, key: &Key) -> Vec<Key> {
        let circuit = self.circuit(origin);
        circuit.is_open = true;
        let keys = [Some(key.clone()), circuit.last_good.take()];
        keys.into_iter().flatten().filter(|key| circuit.add_probe(now, key)).collect()
    }

    /// Closes the circuit, because a validation ended in time.
    pub(crate) fn responded(&mut self, origin: &str, key: &Key) {
        self.end_silence(origin);
        let circuit = self.circuit(origin);
        circuit.is_open = false;
        circuit.last_good = Some(key.clone());
    }

    /// Records a timeout. All keys of a package have one `name`.
    pub(crate) fn note_silence(&mut self, now: Duration, origin: &str, name: Key) {
        let circuit = self.circuit(origin);
        match &circuit.first_silent {
            Some(first) if *first != name => circuit.hangs_until = now + PROBE_IDLE_TIMEOUT,
            _ => circuit.first_silent = Some(name),
        }
    }

    pub(crate) fn end_silence(&mut self, origin: &str) {
        if let Some(circuit) = self.0.get_mut(origin) {
            circuit.first_silent = None;
            circuit.hangs_until = Duration::ZERO;
        }
    }

    pub(crate) fn hangs(&self, now: Duration, origin: &str) -> bool {
        self.0.get(origin).is_some_and(|circuit| now < circuit.hangs_until)
    }

    pub(crate) fn needs_probe(&self, now: Duration, origin: &str, key: &Key) -> bool {
        let needed = self.0.get(origin).and_then(|circuit| circuit.probes.get(key));
        needed.is_some_and(|needed| now < *needed + PROBE_IDLE_TIMEOUT)
    }

    pub(crate) fn probe_ended(&mut self, origin: &str, key: &Key) {
        let circuit = self.circuit(origin);
        circuit.probes.remove(key);
        circuit.is_open &= !circuit.probes.is_empty();
    }

    fn circuit(&mut self, origin: &str) -> &mut Circuit {
        if self.0.len() > ORIGINS_MAX {
            self.0.retain(|_, circuit| !circuit.probes.is_empty());
        }
        self.0.entry(origin.to_owned()).or_default()
    }
}

impl Circuit {
    /// Returns whether the probe is new.
    fn add_probe(&mut self, now: Duration, key: &Key) -> bool {
        self.probes.len() < PROBES_MAX && self.probes.insert(key.clone(), now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn key(name: impl ToString) -> Key {
        Key::new(name.to_string()).unwrap()
    }

    #[test]
    fn an_origin_hangs_only_after_two_silent_names() {
        let mut breaker = CircuitBreaker::default();
        for (name, hangs) in [("slow", false), ("slow", false), ("other", true)] {
            breaker.note_silence(Duration::ZERO, "npm", Key::new(name).unwrap());
            assert_eq!(breaker.hangs(Duration::ZERO, "npm"), hangs);
        }
        assert!(!breaker.hangs(PROBE_IDLE_TIMEOUT, "npm"));
        breaker.responded("npm", &Key::new("any").unwrap());
        assert!(!breaker.hangs(Duration::ZERO, "npm"));
    }

    #[test]
    fn a_timeout_blocks_its_own_origin_and_starts_few_probes() {
        let mut breaker = CircuitBreaker::default();
        assert_eq!(breaker.timed_out(NOW, "a", &key(0)), [key(0)]);
        let passages: Vec<_> = (0..100).map(|number| breaker.admit(NOW, "a", &key(number))).collect();
        assert!(!passages.contains(&Passage::Allowed));
        assert_eq!(passages.iter().filter(|passage| **passage == Passage::BlockedStartProbe).count(), PROBES_MAX - 1);
        assert_eq!(breaker.admit(NOW, "b", &key(0)), Passage::Allowed);
    }

    #[test]
    fn one_slow_key_does_not_block_the_others() {
        let mut breaker = CircuitBreaker::default();
        breaker.responded("a", &key("good"));
        assert_eq!(breaker.timed_out(NOW, "a", &key("slow")), [key("slow"), key("good")]);
        breaker.responded("a", &key("good"));
        breaker.probe_ended("a", &key("good"));
        let passages = ["good", "other", "slow"].map(|name| breaker.admit(NOW, "a", &key(name)));
        assert_eq!(passages, [Passage::Allowed, Passage::Allowed, Passage::Blocked]);
    }

    #[test]
    fn an_unused_circuit_closes_with_its_last_probe() {
        let mut breaker = CircuitBreaker::default();
        breaker.timed_out(NOW, "a", &key(0));
        assert!(breaker.needs_probe(NOW, "a", &key(0)) && !breaker.needs_probe(PROBE_IDLE_TIMEOUT, "a", &key(0)));
        breaker.probe_ended("a", &key(0));
        assert_eq!(breaker.admit(PROBE_IDLE_TIMEOUT, "a", &key(1)), Passage::Allowed);
    }
}
