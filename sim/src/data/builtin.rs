//! The data of runs without a user's provider: values of an upstream, kept in RAM behind a
//! simulated disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use datad_gossip::{
    key::Key,
    provider::{
        Body, BoxError, Capacity, DataVersion, Freshness, Provider, ProviderError, ScrubThrottle, ServeError,
        StalePolicy, UpdateContext, UpdateError, VERSION, Validation, empty, full,
    },
    providers::Memory,
};
use futures::{FutureExt, StreamExt, stream::BoxStream};
use http::{HeaderMap, HeaderName, Request, Response, StatusCode};
use http_body_util::BodyExt;

use super::{
    Data, changed,
    upstream::{Upstream, id_of, named},
    web::respond,
};
use crate::{
    machine::disk::SimDisk,
    model::Left,
    script::{Damage, FaultKind},
};

/// The writes to a machine's disk. A handle; clones are the same.
#[derive(Debug, Clone, Default)]
struct Replaced(Arc<Mutex<Writes>>);

#[derive(Debug, Default)]
struct Writes {
    /// What the last write of each key has replaced.
    replaced: BTreeMap<Key, (Bytes, DataVersion)>,
    /// The keys of which that is there again since the node started, without its knowledge.
    back: BTreeSet<Key>,
}

impl Replaced {
    fn lock(&self) -> MutexGuard<'_, Writes> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    fn forget(&self, key: &Key) {
        let writes = &mut *self.lock();
        writes.replaced.remove(key);
        writes.back.remove(key);
    }

    fn is_back(&self, key: &Key) -> bool {
        self.lock().back.contains(key)
    }
}

/// The data of all machines.
pub struct Builtin {
    upstream: Upstream,
    /// The providers by machine.
    shelves: Vec<Memory>,
    replaced: Vec<Replaced>,
    disks: Vec<SimDisk>,
    disk_bytes: u64,
    habits: Habits,
    acted: Acted,
}

/// How providers deal with their data.
#[derive(Debug, Clone, Copy, Default)]
pub struct Habits {
    /// Whether nodes can ask the upstream which keys it has.
    pub vouches: bool,
    /// How long fetches of one host's keys take, with progress all the time.
    pub fetch_long: Duration,
    /// The time for each key while a node reads its disk.
    pub scan_pause: Duration,
    /// How long reading some values for a client stops in the middle.
    pub read_pause: Duration,
    /// How long a node takes until it begins to answer a client.
    pub answer_pause: Duration,
    /// The longest time for the removal of a value.
    pub remove_max: Duration,
}

/// The field of a request that must not be done twice, with its number.
pub const NUMBER: HeaderName = HeaderName::from_static("x-number");

/// The field of a request for a path that the provider refuses, with the status of that answer.
pub const WRONG_PATH: HeaderName = HeaderName::from_static("x-wrong-path");

/// The header with which a simulated client chooses its maximum age: a number of milliseconds, or [`ANY_AGE`].
pub(crate) const MAX_AGE: HeaderName = HeaderName::from_static("x-max-age-ms");
/// Turns validation off. The properties of plain reads assume that they never wait for the upstream.
pub(crate) const ANY_AGE: &str = "any";

/// How often providers have acted on each request with a number.
type Acted = Arc<Mutex<BTreeMap<u64, usize>>>;

/// The default space on a disk: a terabyte, which no run fills.
const DISK_BYTES: u64 = 1 << 40;

/// The host from which fetches may take long.
const LONG: &str = "even";

/// An empty shelf with space for this number of bytes.
fn shelf(disk_bytes: u64) -> Memory {
    let shelf = Memory::default();
    shelf.limit(Some(disk_bytes));
    shelf
}

impl Builtin {
    /// Empty disks, each with space for this number of bytes of values.
    #[must_use]
    pub fn new(upstream: Upstream, disks: Vec<SimDisk>, disk_bytes: Option<u64>) -> Self {
        let disk_bytes = disk_bytes.unwrap_or(DISK_BYTES);
        let shelves = disks.iter().map(|_| shelf(disk_bytes)).collect();
        let replaced = disks.iter().map(|_| Replaced::default()).collect();
        let habits = Habits::default();
        let acted = Acted::default();
        Self { upstream, shelves, replaced, disks, disk_bytes, habits, acted }
    }

    /// The same, with providers that have these habits.
    #[must_use]
    pub fn with(self, habits: Habits) -> Self {
        Self { habits, ..self }
    }

    /// Puts the current value of a key on a machine's disk, as if it had always been there.
    pub fn place(&self, machine: usize, key: &Key) {
        if let Some(bytes) = self.upstream.value(key) {
            self.shelves[machine].insert(key.clone(), bytes);
        }
    }

    fn damage(&self, machine: usize, key: &Key, how: Damage) {
        let shelf = &self.shelves[machine];
        let (Some(bytes), Some(version)) = (shelf.bytes(key), version_on(shelf, key)) else { return };
        let (bytes, version) = match how {
            Damage::Flipped => {
                let mut bytes = bytes.to_vec();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                (bytes.into(), version)
            }
            Damage::Lost => {
                let Writes { replaced, back } = &mut *self.replaced[machine].lock();
                let Some(before) = replaced.get(key) else {
                    shelf.lose(key);
                    return;
                };
                // A copy from another node may have brought the same data back.
                if before.0 == bytes {
                    return;
                }
                back.insert(key.clone());
                before.clone()
            }
            Damage::Misplaced => {
                let others = self.upstream.keys().into_iter().filter(|other| other != key);
                (others.filter_map(|other| shelf.bytes(&other)).next().unwrap_or_default(), version)
            }
        };
        shelf.insert_version(key.clone(), bytes, version);
    }
}

impl Data for Builtin {
    fn keys(&self) -> Vec<Key> {
        self.upstream.keys()
    }

    fn provider(&mut self, machine: usize) -> io::Result<Arc<dyn Provider>> {
        let shelf = self.shelves[machine].clone();
        let disk = self.disks[machine].clone();
        // A node that starts takes what it finds for what it has.
        self.replaced[machine].lock().back.clear();
        Ok(Arc::new(Shelf {
            shelf,
            replaced: self.replaced[machine].clone(),
            disk,
            upstream: self.upstream.clone(),
            habits: self.habits,
            acted: self.acted.clone(),
        }))
    }

    /// A caller of the library names the key separately, so all its requests have the same path.
    fn request(&self, key: &Key, over_http: bool) -> Request<Bytes> {
        let path = if over_http { format!("/{key}") } else { "/".to_owned() };
        Request::get(path).body(Bytes::new()).expect("a valid request")
    }

    fn newest_part(&self, key: &Key) -> Option<String> {
        self.upstream.value(key).map(|value| id_of(&value))
    }

    fn first_change(&self, key: &Key) -> Option<String> {
        self.upstream.first_change(key).map(|value| id_of(&value))
    }

    fn changed_since(&self, key: &Key) -> Option<Duration> {
        self.upstream.changed_since(key)
    }

    fn times_done(&self, number: u64) -> Option<usize> {
        Some(acted(&self.acted).get(&number).copied().unwrap_or(0))
    }

    fn holds(&self, machine: usize, key: &Key) -> bool {
        let is_sound = |bytes: Bytes| self.upstream.was_published(key, &bytes);
        self.shelves[machine].bytes(key).is_some_and(is_sound) && !self.replaced[machine].is_back(key)
    }

    fn finds(&self, machine: usize, key: &Key) -> bool {
        self.shelves[machine].bytes(key).is_some()
    }

    fn was_published(&self, key: &Key, bytes: &Bytes) -> bool {
        self.upstream.was_published(key, bytes)
    }

    fn was_published_from(&self, key: &Key, first: usize, bytes: &Bytes) -> bool {
        self.upstream.was_published_from(key, first, bytes)
    }

    fn upstream(&self) -> Option<&Upstream> {
        Some(&self.upstream)
    }

    fn version(&self, key: &Key) -> Option<usize> {
        self.upstream.version(key)
    }

    fn version_in(&self, key: &Key, bytes: &Bytes) -> Option<usize> {
        self.upstream.version_of(key, bytes)
    }

    fn version_at(&self, machine: usize, key: &Key) -> Option<usize> {
        self.upstream
            .version_of(key, &self.shelves[machine].bytes(key).filter(|_| !self.replaced[machine].is_back(key))?)
    }

    fn may_hang(&self, key: &Key, within: Duration) -> bool {
        self.upstream.hung(key, within)
    }

    fn size(&self, key: &Key) -> u64 {
        self.upstream.value(key).map_or(0, |bytes| bytes.len() as u64)
    }

    fn resize(&mut self, machine: usize, bytes: Option<u64>) {
        self.shelves[machine].limit(bytes.or(Some(self.disk_bytes)));
    }

    fn crash(&mut self, machine: usize, left: Left) {
        // Unfinished writes of an update are lost with the process; finished ones are synced.
        if left == Left::Nothing {
            self.shelves[machine] = shelf(self.disk_bytes);
            self.replaced[machine] = Replaced::default();
        }
    }

    fn fault(&mut self, kind: &FaultKind, begins: bool) -> bool {
        match (kind, changed(kind, self.shelves.len())) {
            (FaultKind::Vanish { keys, .. }, Some(machine)) => {
                for key in named(keys).iter() {
                    self.shelves[machine].lose(key);
                }
            }
            (FaultKind::Rot { keys, how, .. }, Some(machine)) => {
                for key in named(keys).iter() {
                    self.damage(machine, key, *how);
                }
            }
            (FaultKind::Appear { keys, .. }, Some(machine)) => {
                let lacks = |key: &&Key| !self.finds(machine, key);
                for key in named(keys).iter().filter(lacks) {
                    self.place(machine, key);
                }
            }
            _ => return self.upstream.fault(kind, begins),
        }
        true
    }

    fn may_lack(&self, key: &Key, within: Duration) -> bool {
        self.upstream.lacked(key, within)
    }
}

fn acted(acted: &Acted) -> MutexGuard<'_, BTreeMap<u64, usize>> {
    acted.lock().expect("nothing panics while it holds this lock")
}

/// The version that is written beside a value.
fn version_on(shelf: &Memory, key: &Key) -> Option<DataVersion> {
    shelf.version(key).now_or_never()?.ok()?
}

/// The provider of one start of one node.
struct Shelf {
    shelf: Memory,
    replaced: Replaced,
    disk: SimDisk,
    upstream: Upstream,
    habits: Habits,
    acted: Acted,
}

#[async_trait]
impl Provider for Shelf {
    /// The upstream has two hosts, one for keys with an even number, and one for the others.
    fn origin_of(&self, key: &Key) -> String {
        let even = |digit: char| digit.to_digit(10).is_none_or(|digit| digit % 2 == 0);
        if key.as_str().chars().next_back().is_none_or(even) { LONG } else { "odd" }.to_owned()
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.shelf.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        let pause = self.habits.scan_pause;
        let slowly = move |key| async move {
            tokio::time::sleep(pause).await;
            key
        };
        if pause.is_zero() { self.shelf.keys() } else { self.shelf.keys().then(slowly).boxed() }
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        let bytes = if context.peers().is_empty() {
            let value = self.upstream.fetch(key).await?;
            if self.origin_of(key) == LONG {
                for _ in 0..self.habits.fetch_long.as_secs() {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    context.note_progress(1_000);
                }
            }
            value
        } else {
            copy(key, &context).await?
        };
        self.disk.write().await?;
        // The new value is written beside the old one.
        let room = self.shelf.capacity().await.ok().flatten();
        if room.is_some_and(|room| room.used + bytes.len() as u64 > room.total) {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC).into());
        }
        let before = self.shelf.bytes(key);
        context.report_changed(before.as_ref() != Some(&bytes));
        let Writes { replaced, back } = &mut *self.replaced.lock();
        back.remove(key);
        if let (Some(before), Some(version)) = (before.filter(|before| *before != bytes), version_on(&self.shelf, key))
        {
            replaced.insert(key.clone(), (before, version));
        }
        let version = context.version(&bytes);
        self.shelf.insert_version(key.clone(), bytes, version);
        Ok(())
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        self.shelf.version(key).await
    }

    fn freshness(&self, _key: &Key, request: &http::request::Parts, _body: &[u8]) -> Freshness {
        let ms = request.headers.get(MAX_AGE).and_then(|ms| ms.to_str().ok()?.parse().ok());
        ms.map_or(Freshness::Any, |ms| Freshness::MaxAge(Duration::from_millis(ms), StalePolicy::Serve))
    }

    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        let theirs = DataVersion::of_unknown_age(self.upstream.fetch(key).await?);
        Ok(match version_on(&self.shelf, key) {
            Some(ours) if ours.is_same_data(theirs) => Validation::Unchanged(ours),
            // Only one of the two hosts names the new version.
            _ => Validation::Changed((self.origin_of(key) == LONG).then_some(theirs)),
        })
    }

    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        if !self.habits.vouches {
            return Ok(None);
        }
        match self.upstream.fetch(key).await {
            Ok(_) => Ok(Some(true)),
            Err(UpdateError::NotFound) => Ok(Some(false)),
            Err(error) => Err(error),
        }
    }

    async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        let value = self.sound(key).await?;
        reading.note(value.len()).await;
        Ok(())
    }

    /// Whether the value is the one of this name, or a later one.
    async fn has_part(&self, key: &Key, part: &str) -> Result<bool, ProviderError> {
        let version = |value: Bytes| self.upstream.version_of(key, &value);
        let wanted = self.upstream.find(key, |value| id_of(value) == part).and_then(version);
        Ok(wanted.is_some() && self.shelf.bytes(key).and_then(version) >= wanted)
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        if !self.habits.remove_max.is_zero() {
            self.disk.remove(self.habits.remove_max).await.map_err(ProviderError::new)?;
        }
        self.disk.check_writable()?;
        self.replaced.forget(key);
        self.shelf.remove(key).await
    }

    fn is_cacheable(&self, _request: &http::request::Parts) -> bool {
        true
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        while self.disk.hangs() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let is_slow = key.as_str().ends_with(['3', '7']);
        let pause = if is_slow { self.habits.read_pause } else { Duration::ZERO };
        let answer = self.answer(key, request.headers(), pause).await;
        if !self.habits.answer_pause.is_zero() {
            tokio::time::sleep(self.habits.answer_pause).await;
        }
        answer
    }

    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.answer(key, request.headers(), Duration::ZERO).await
    }

    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        let room = self.shelf.capacity().await?;
        let full = |room: Capacity| Capacity { used: room.total, ..room };
        Ok(if self.disk.is_full() { room.map(full) } else { room })
    }
}

impl Shelf {
    async fn answer(&self, key: &Key, wanted: &HeaderMap, pause: Duration) -> Result<Response<Body>, ServeError> {
        let value = self.sound(key).await?;
        if let Some(status) = wanted.get(WRONG_PATH) {
            let refusal = Response::builder().status(status.as_bytes()).body(full(WRONG_PATH.to_string()));
            return Ok(refusal.expect("clients name a valid status"));
        }
        if let Some(number) = wanted.get(NUMBER).and_then(|number| number.to_str().ok()?.parse().ok()) {
            *acted(&self.acted).entry(number).or_default() += 1;
        }
        let version = self.shelf.version(key).await.ok().flatten().map(|version| version.to_string());
        let tag = format!("\"{:?}\"", self.upstream.version_of(key, &value));
        let mut response = respond(&value, &tag, wanted, self.disk.is_failing(), pause);
        response.headers_mut().extend(version.and_then(|version| Some((VERSION, version.parse().ok()?))));
        Ok(response)
    }

    /// The value, if it is still what was written.
    async fn sound(&self, key: &Key) -> Result<Bytes, ServeError> {
        let value = self.shelf.bytes(key).ok_or(ServeError::NotHeld)?;
        let version = self.shelf.version(key).await.ok().flatten().unwrap_or_default();
        if DataVersion::is_same_data(version, DataVersion::of_unknown_age(&value)) {
            return Ok(value);
        }
        Err(ServeError::Failed("checksum mismatch in a stored value".into()))
    }
}

async fn copy(key: &Key, context: &UpdateContext) -> Result<Bytes, UpdateError> {
    let mut reasons = Vec::new();
    for peer in context.peers() {
        let copied: Result<Bytes, BoxError> = async {
            let response = context.fetch(peer, key, Request::new(empty())).await?;
            if response.status() != StatusCode::OK {
                return Err(response.status().to_string().into());
            }
            let mut body = response.into_body();
            let mut bytes = BytesMut::new();
            while let Some(frame) = body.frame().await {
                bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            }
            Ok(bytes.freeze())
        }
        .await;
        match copied {
            Ok(bytes) => return Ok(bytes),
            Err(error) => reasons.push(format!("{peer}: {error}")),
        }
    }
    Err(UpdateError::Unavailable(format!("copying failed from every peer: {}", reasons.join("; "))))
}
