//! The origin of all nodes: values that change now and then, slow by a random amount, at times down
//! or without some keys.

use std::{
    collections::BTreeMap,
    fmt,
    hash::{DefaultHasher, Hasher},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use datad_gossip::{key::Key, provider::UpdateError};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    model::Clock,
    script::{self, FaultKind, Measured, draw},
};

/// How long a refused connection takes.
const CONNECT: Duration = Duration::from_millis(20);

/// The upstream of one run. A handle; clones are the same upstream.
#[derive(Clone)]
pub struct Upstream(Arc<Mutex<State>>);

struct State {
    rng: StdRng,
    clock: Clock,
    seed: u64,
    value_bytes_max: usize,
    fetch_max: Duration,
    measured: Vec<Measured>,
    numbers: BTreeMap<Key, usize>,
    /// Everything that was ever published, the current value last.
    values: BTreeMap<Key, Vec<Bytes>>,
    /// When each key changed.
    changed: BTreeMap<Key, Vec<Duration>>,
    /// Keys that it denies, with the number of faults that cause it, and until when it last did.
    lacks: BTreeMap<Key, (u32, Duration)>,
    /// Keys of which requests hang, in the same form.
    hangs: BTreeMap<Key, (u32, Duration)>,
    /// Keys that it refuses for now, in the same form.
    limits: BTreeMap<Key, (u32, Duration)>,
    /// After which time it wants to be asked again.
    retry_after: Duration,
    delay: Duration,
    down: u32,
}

impl fmt::Debug for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upstream").finish_non_exhaustive()
    }
}

impl Upstream {
    /// An upstream that has `keys`.
    #[must_use]
    pub fn new(seed: u64, keys: &[Key], data: &script::Data, clock: Clock) -> Self {
        let script::Data { value_bytes_max, fetch_max, measured, .. } = data.clone();
        let numbers: BTreeMap<Key, usize> = keys.iter().cloned().zip(0..).collect();
        let value = |number| vec![value(seed, number, 0, value_bytes_max, &measured)];
        let values = numbers.iter().map(|(key, number)| (key.clone(), value(*number))).collect();
        let rng = StdRng::seed_from_u64(seed);
        let lacks = BTreeMap::new();
        let hangs = BTreeMap::new();
        let limits = BTreeMap::new();
        let retry_after = Duration::ZERO;
        let delay = Duration::ZERO;
        let down = 0;
        Self(Arc::new(Mutex::new(State {
            rng,
            clock,
            seed,
            value_bytes_max,
            fetch_max,
            measured,
            numbers,
            values,
            changed: BTreeMap::new(),
            lacks,
            hangs,
            limits,
            retry_after,
            delay,
            down,
        })))
    }

    /// The keys that it has.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        self.state().numbers.keys().cloned().collect()
    }

    /// The current value, regardless of faults.
    #[must_use]
    pub fn value(&self, key: &Key) -> Option<Bytes> {
        self.state().values.get(key)?.last().cloned()
    }

    /// The value of the version with this number.
    pub(super) fn value_of(&self, key: &Key, version: usize) -> Option<Bytes> {
        self.state().values.get(key)?.get(version).cloned()
    }

    /// Whether this was ever the value.
    #[must_use]
    pub fn was_published(&self, key: &Key, bytes: &Bytes) -> bool {
        self.state().values.get(key).is_some_and(|values| values.contains(bytes))
    }

    /// Publishes a new value.
    pub fn change(&self, key: &Key) {
        let state = &mut *self.state();
        let (Some(number), Some(values)) = (state.numbers.get(key), state.values.get_mut(key)) else { return };
        state.changed.entry(key.clone()).or_default().push(state.clock.now());
        values.push(value(state.seed, *number, values.len(), state.value_bytes_max, &state.measured));
    }

    /// The value after the first change, which may still have to come.
    #[must_use]
    pub fn first_change(&self, key: &Key) -> Option<Bytes> {
        let state = self.state();
        Some(value(state.seed, *state.numbers.get(key)?, 1, state.value_bytes_max, &state.measured))
    }

    /// When that was published.
    #[must_use]
    pub fn changed_since(&self, key: &Key) -> Option<Duration> {
        self.state().changed.get(key)?.first().copied()
    }

    /// The changes so far: when each was, and the number of the first version with the same bytes.
    #[must_use]
    pub fn written(&self, key: &Key) -> Vec<(Duration, usize)> {
        let state = self.state();
        let (Some(times), Some(values)) = (state.changed.get(key), state.values.get(key)) else { return Vec::new() };
        let first = |bytes| values.iter().position(|value| value == bytes).unwrap_or_default();
        times.iter().copied().zip(values.iter().skip(1).map(first)).collect()
    }

    /// The number of the first version with these bytes.
    #[must_use]
    pub fn first_with(&self, key: &Key, bytes: &Bytes) -> Option<usize> {
        self.state().values.get(key)?.iter().position(|value| value == bytes)
    }

    /// Whether the value ever ended with these bytes, after `first` others.
    #[must_use]
    pub fn was_published_from(&self, key: &Key, first: usize, bytes: &Bytes) -> bool {
        let ends = |value: &Bytes| value.get(first..).is_some_and(|rest| rest == bytes);
        self.state().values.get(key).is_some_and(|values| values.iter().any(ends))
    }

    /// The latest version that has these bytes.
    #[must_use]
    pub fn version_of(&self, key: &Key, bytes: &Bytes) -> Option<usize> {
        self.state().values.get(key)?.iter().rposition(|value| value == bytes)
    }

    /// The latest value for which this holds.
    #[must_use]
    pub fn find(&self, key: &Key, is_it: impl Fn(&Bytes) -> bool) -> Option<Bytes> {
        self.state().values.get(key)?.iter().rfind(|value| is_it(value)).cloned()
    }

    /// The number of the present version.
    #[must_use]
    pub fn version(&self, key: &Key) -> Option<usize> {
        self.state().values.get(key)?.len().checked_sub(1)
    }

    /// Makes it deny keys, or stop denying them.
    pub fn set_lacking(&self, keys: &[Key], lacking: bool) {
        let state = &mut *self.state();
        count(&mut state.lacks, keys, lacking, state.clock.now());
    }

    /// Makes it leave requests for keys without an answer, or answer them.
    pub fn set_hanging(&self, keys: &[Key], hanging: bool) {
        let state = &mut *self.state();
        count(&mut state.hangs, keys, hanging, state.clock.now());
    }

    /// Makes it refuse keys for now, or answer again.
    pub fn set_limits(&self, keys: &[Key], retry_after: Duration, refuses: bool) {
        let state = &mut *self.state();
        state.retry_after = state.retry_after.max(retry_after);
        count(&mut state.limits, keys, refuses, state.clock.now());
    }

    /// Whether within this time it left requests for the key without an answer, or made nodes wait.
    #[must_use]
    pub fn hung(&self, key: &Key, within: Duration) -> bool {
        let state = self.state();
        let lately = |faults: &BTreeMap<Key, (u32, Duration)>, within: Duration| {
            faults.get(key).is_some_and(|(faults, until)| *faults > 0 || state.clock.now() <= *until + within)
        };
        lately(&state.hangs, within) || lately(&state.limits, within + state.retry_after)
    }

    /// Whether within this time it denied the key, or might have.
    #[must_use]
    pub fn lacked(&self, key: &Key, within: Duration) -> bool {
        let state = self.state();
        let lately = |(faults, until): &(u32, Duration)| *faults > 0 || state.clock.now() <= *until + within;
        !state.numbers.contains_key(key) || state.lacks.get(key).is_some_and(lately)
    }

    /// Makes it slower, or as fast as before.
    pub fn set_slower(&self, delay: Duration, slower: bool) {
        let state = &mut *self.state();
        state.delay = if slower { state.delay + delay } else { state.delay.saturating_sub(delay) };
    }

    /// Makes it unreachable or reachable.
    pub fn set_down(&self, down: bool) {
        let state = &mut *self.state();
        state.down = if down { state.down + 1 } else { state.down.saturating_sub(1) };
    }

    /// A fault of it begins or ends. Returns whether this is one.
    pub(super) fn fault(&self, kind: &FaultKind, begins: bool) -> bool {
        match kind {
            FaultKind::UpstreamSlow { delay } => self.set_slower(*delay, begins),
            FaultKind::UpstreamDown {} => self.set_down(begins),
            FaultKind::UpstreamLacks { keys } => self.set_lacking(&named(keys), begins),
            FaultKind::UpstreamHangs { keys } => self.set_hanging(&named(keys), begins),
            FaultKind::UpstreamLimits { keys, after } => self.set_limits(&named(keys), *after, begins),
            FaultKind::Change { keys } => {
                for key in named(keys).iter() {
                    self.change(key);
                }
            }
            _ => return false,
        }
        true
    }

    /// Fetches a value, which takes some time; the value is that of a moment in between.
    ///
    /// # Errors
    /// It is down, or has no such key.
    pub async fn fetch(&self, key: &Key) -> Result<Bytes, UpdateError> {
        let hangs = || self.state().hangs.get(key).is_some_and(|(faults, _)| *faults > 0);
        while hangs() {
            tokio::time::sleep(CONNECT).await;
        }
        let (before, after) = {
            let state = &mut *self.state();
            let longest = u64::try_from(state.fetch_max.as_millis()).unwrap_or(u64::MAX);
            if state.down > 0 {
                (CONNECT, Duration::ZERO)
            } else {
                let drawn = Duration::from_millis(state.rng.random_range(0..=longest));
                let measured = state.numbers.get(key).and_then(|number| state.measured.get(*number));
                let takes = measured.map_or(drawn, |value| value.fetch) + state.delay;
                let before = takes.mul_f64(state.rng.random_range(0.0..=1.0));
                (before, takes - before)
            }
        };
        tokio::time::sleep(before).await;
        let value = {
            let state = self.state();
            if state.down > 0 {
                return Err(UpdateError::Unavailable("the upstream does not answer".into()));
            }
            if state.lacks.get(key).is_some_and(|(faults, _)| *faults > 0) {
                return Err(UpdateError::NotFound);
            }
            if state.limits.get(key).is_some_and(|(faults, _)| *faults > 0) {
                let reason = "too many requests".into();
                let after = state.retry_after;
                return Err(UpdateError::Later { reason, after });
            }
            state.values.get(key).and_then(|values| values.last()).cloned()
        };
        tokio::time::sleep(after).await;
        value.ok_or(UpdateError::NotFound)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}

/// A value of the key with this number, as long as it was measured or drawn.
fn value(seed: u64, number: usize, version: usize, bytes_max: usize, measured: &[Measured]) -> Bytes {
    match measured.get(number) {
        Some(Measured { bytes, .. }) => draw::value_of(seed, number, version, *bytes as usize).into(),
        None => draw::value(seed, number, version, bytes_max).into(),
    }
}

/// Counts a fault that began or ended for some keys.
fn count(faults: &mut BTreeMap<Key, (u32, Duration)>, keys: &[Key], begins: bool, now: Duration) {
    for key in keys {
        let (number, until) = faults.entry(key.clone()).or_default();
        *number = if begins { *number + 1 } else { number.saturating_sub(1) };
        *until = now;
    }
}

/// The name of this value, in the form of a commit of git.
#[must_use]
pub(super) fn id_of(value: &[u8]) -> String {
    let hash = |salt: u8| {
        let mut hasher = DefaultHasher::new();
        hasher.write_u8(salt);
        hasher.write(value);
        hasher.finish()
    };
    format!("{:016x}{:016x}{:08x}", hash(0), hash(1), hash(2) >> 32)
}
/// The keys with these names.
pub(super) fn named(keys: &[String]) -> Vec<Key> {
    keys.iter().filter_map(|key| Key::new(key.as_str()).ok()).collect()
}
