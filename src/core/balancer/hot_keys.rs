//! Detects hot keys, which get extra replicas for a while (pure).
//!
//! ```text
//!   requests a second   0 ------- warm ------- hot -------
//!   extra replicas      one less,  as they     one more, after a few such seconds
//!                       after a    are
//!                       while
//! ```
//!
//! Extra replicas share the requests, so each holder gets fewer requests for such a key; only when
//! they fall far below the rate that made it hot does it lose the extra replicas, one at a time.
//! Each holder's number is gossiped, and the largest counts.

use std::{collections::BTreeMap, time::Duration};

use crate::{config::NodeConfig, key::Key};

/// A key that is hot in most seconds of this time gets one more replica.
const STEP: Duration = Duration::from_secs(5);
const HOT_SECONDS: u32 = 3;
/// The rate that keeps a key warm, as a part of the rate that makes it hot.
const WARM_PART: u32 = 4;
/// Bytes of the names of all keys with extra replicas, which are gossiped.
const HOT_BYTES_MAX: usize = 4096;
/// Keys that are watched.
const WATCHED_MAX: usize = 256;

/// The keys of one node that are or may become hot.
#[derive(Debug)]
pub(crate) struct HotKeys {
    rate: u32,
    extra_max: u8,
    /// Keys with extra replicas at a time.
    keys_max: usize,
    hold: Duration,
    watched: BTreeMap<Key, KeyRate>,
    next_step: Duration,
}

#[derive(Debug, Clone, Copy, Default)]
struct KeyRate {
    extra: u8,
    /// Seconds of this step in which it was hot.
    hot_seconds: u32,
    /// When it was warm last, or lost a replica.
    warm_at: Duration,
}

impl HotKeys {
    /// Creates a tracker in which at most `keys_max` keys have extra replicas.
    pub(crate) fn new(config: &NodeConfig, keys_max: usize) -> Self {
        Self {
            keys_max,
            rate: config.hot_rate,
            extra_max: u8::try_from(config.hot_replicas).unwrap_or(u8::MAX),
            hold: config.hot_hold,
            watched: BTreeMap::new(),
            next_step: Duration::ZERO,
        }
    }

    /// Returns whether a key with `hits` requests in one second is worth a call of [`HotKeys::note`].
    pub(crate) fn is_notable(rate: u32, hits: u32) -> bool {
        rate > 0 && (hits == rate || hits == rate.div_ceil(WARM_PART))
    }

    /// Records that `key` had `hits` requests in this second so far.
    pub(crate) fn note(&mut self, now: Duration, key: &Key, hits: u32) {
        if !self.watched.contains_key(key) {
            if self.watched.len() >= WATCHED_MAX && !(hits >= self.rate && self.evict_cold_key()) {
                return;
            }
            self.watched.insert(key.clone(), KeyRate::default());
        }
        let Some(warmth) = self.watched.get_mut(key) else { return };
        warmth.warm_at = now;
        warmth.hot_seconds += u32::from(hits >= self.rate);
    }

    /// Stops watching a key that is not hot, if there is one.
    fn evict_cold_key(&mut self) -> bool {
        let warm = self.watched.iter().find(|(_, warmth)| warmth.extra == 0 && warmth.hot_seconds == 0);
        let warm = warm.map(|(key, _)| key.clone());
        warm.is_some_and(|key| self.watched.remove(&key).is_some())
    }

    /// Decides again, if it is time. Returns whether the number of extra replicas of any key has changed.
    pub(crate) fn step(&mut self, now: Duration) -> bool {
        if now < self.next_step {
            return false;
        }
        self.next_step = now + STEP;
        let hot = || self.watched.iter().filter(|(_, warmth)| warmth.extra > 0);
        let mut keys = hot().count();
        let mut bytes = hot().map(|(key, _)| key.as_str().len()).sum::<usize>();
        let mut changed = false;
        for (key, warmth) in &mut self.watched {
            let is_hot = warmth.hot_seconds >= HOT_SECONDS;
            warmth.hot_seconds = 0;
            let fits = warmth.extra > 0 || keys < self.keys_max && bytes + key.as_str().len() <= HOT_BYTES_MAX;
            if is_hot && warmth.extra < self.extra_max && fits {
                if warmth.extra == 0 {
                    keys += 1;
                    bytes += key.as_str().len();
                }
                warmth.extra += 1;
                changed = true;
            } else if now >= warmth.warm_at + self.hold && warmth.extra > 0 {
                warmth.extra -= 1;
                warmth.warm_at = now;
                changed = true;
            }
        }
        let hold = self.hold.max(STEP);
        self.watched.retain(|_, warmth| warmth.extra > 0 || now < warmth.warm_at + hold);
        changed
    }

    /// Returns the extra replicas of hot keys, as far as this node can tell.
    pub(crate) fn extra_replicas(&self) -> BTreeMap<Key, u8> {
        let hot = self.watched.iter().filter(|(_, warmth)| warmth.extra > 0);
        hot.map(|(key, warmth)| (key.clone(), warmth.extra)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u32 = 100;

    fn heat() -> HotKeys {
        let config =
            NodeConfig { hot_rate: RATE, hot_replicas: 2, hot_hold: Duration::from_secs(60), ..NodeConfig::default() };
        HotKeys::new(&config, 16)
    }

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    /// Requests a key at this rate for some seconds. Returns the extra replicas after each second
    /// in which they changed.
    fn run(heat: &mut HotKeys, text: &str, seconds: std::ops::Range<u64>, per_second: u32) -> Vec<(u64, u8)> {
        let mut changes = Vec::new();
        for second in seconds {
            let now = Duration::from_secs(second);
            for hits in (1..=per_second).filter(|hits| HotKeys::is_notable(RATE, *hits)) {
                heat.note(now, &key(text), hits);
            }
            if heat.step(now) {
                changes.push((second, heat.extra_replicas().get(&key(text)).copied().unwrap_or(0)));
            }
        }
        changes
    }

    #[test]
    fn a_hot_key_gets_extra_replicas_one_after_the_other_and_no_more_than_allowed() {
        assert_eq!(run(&mut heat(), "a", 1..60, RATE), [(6, 1), (11, 2)]);
        assert_eq!(run(&mut heat(), "a", 1..60, RATE - 1), []);
    }

    #[test]
    fn a_short_burst_does_not_make_a_key_hot() {
        let mut heat = heat();
        assert_eq!(run(&mut heat, "a", 1..3, 10 * RATE), []);
        assert_eq!(run(&mut heat, "a", 3..60, 0), []);
    }

    #[test]
    fn extra_replicas_stay_while_the_key_is_warm_and_go_one_by_one_when_it_is_not() {
        let mut heat = heat();
        run(&mut heat, "a", 1..20, RATE);
        assert_eq!(run(&mut heat, "a", 20..300, RATE / WARM_PART), []);
        assert_eq!(run(&mut heat, "a", 300..500, RATE / WARM_PART - 1), [(361, 1), (421, 0)]);
        assert!(heat.watched.is_empty());
    }

    #[test]
    fn keys_that_are_only_warm_do_not_keep_a_hot_one_from_being_seen() {
        let mut heat = heat();
        for now in (1..10).map(Duration::from_secs) {
            for number in 0..WATCHED_MAX {
                heat.note(now, &key(&format!("warm{number}")), RATE / WARM_PART);
            }
            heat.note(now, &key("hot"), RATE);
            heat.step(now);
        }
        assert_eq!(heat.extra_replicas(), [(key("hot"), 1)].into());
        assert!(heat.watched.len() <= WATCHED_MAX);
    }

    #[test]
    fn the_number_of_hot_keys_is_bounded() {
        let mut heat = heat();
        for second in 1..10 {
            for number in 0..1_000 {
                heat.note(Duration::from_secs(second), &key(&format!("k{number}")), RATE);
            }
            heat.step(Duration::from_secs(second));
        }
        assert_eq!(heat.extra_replicas().len(), 16);
        assert!(heat.watched.len() <= WATCHED_MAX);
    }
}
