//! Verifies all local data once per scrub interval, and suspect keys sooner, to find corruption before clients do.
//!
//! A damaged copy is claimed as failed, so that other holders serve the key. It is replaced from them or, if it was the
//! last copy, from the origin.
//!
//! **Files have a CRC-32 per 128 KiB**, because their SHA-256 shows damage only after all is sent. Packs are checked by
//! their trailing hash, much faster than `git fsck`. A git failure alone does not mark damage, or any client could
//! force a new clone.
//!
//! A repository is also checked after git has made a pack from it, at most once a minute. A damaged last copy stays
//! until the origin supplies a new one. For 15 seconds after its start, a node waits for peers that may hold the key,
//! unless a client asks for it.

use std::{
    collections::VecDeque,
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::FutureExt;
use tracing::{debug, error, info, warn};

use super::pages::page;
use crate::{
    core::{
        registry::HolderState,
        router::CopyRateLimiter,
        scrub::{Pass, Why},
    },
    key::Key,
    net::wire::{Ensured, Rejection},
    provider::{Provider, ScrubThrottle, ServeError},
    request::{
        correct_claim::correct_claim,
        fetch_on_miss::{Wanted, ensure},
    },
    runtime::Shared,
    util::codec,
};

/// The record with the state of the pass.
const RECORD: &str = "scrub";
/// The minimum interval between checkpoints. After a crash, the keys since the last one are verified again.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// The retry interval for failed repairs.
const HEAL_INTERVAL: Duration = Duration::from_secs(15);
/// How long after startup no copy counts as the last one. A node without seeds looks alone until its peers dial it, and
/// after a restart of the whole cluster they come up one by one. Client requests do not wait for this.
const HEAL_STARTUP_DELAY: Duration = Duration::from_secs(15);
/// The interval between counts of the held keys.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Scrubs until the node stops.
pub(crate) async fn scrub(shared: Arc<Shared>) {
    let Some(provider) = shared.context.provider.clone() else { return };
    let mut scrubber = Scrubber::new(shared.clone()).await;
    let reading = reading(&shared);
    loop {
        heal_due(&shared);
        let pause = scrubber.pause().await;
        tokio::select! {
            biased;
            (key, why) = shared.disk.integrity.next_suspect(&shared.context) => {
                check(&shared, &*provider, &key, why, &reading).await;
            }
            () = tokio::time::sleep(pause.unwrap_or(CHECK_INTERVAL).min(CHECK_INTERVAL)) => {
                if pause.is_none_or(|pause| pause > CHECK_INTERVAL) {
                    continue;
                }
                match scrubber.next().await {
                    Some(key) => {
                        check(&shared, &*provider, &key, Why::Read, &reading).await;
                        scrubber.checked(key).await;
                    }
                    None => tokio::time::sleep(CHECK_INTERVAL).await,
                }
            }
        }
    }
}

/// Creates the throttle that all verifications share.
fn reading(shared: &Arc<Shared>) -> ScrubThrottle {
    let limiter = CopyRateLimiter::new(shared.context.config.scrub_bytes_per_second);
    let context = shared.context.clone();
    let disk = shared.disk.clone();
    ScrubThrottle::new(move |bytes| {
        disk.integrity.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        limiter.take(context.uptime(), bytes)
    })
}

/// Starts the repairs that are due.
fn heal_due(shared: &Arc<Shared>) {
    let now = shared.context.uptime();
    if now < HEAL_STARTUP_DELAY {
        return;
    }
    for key in shared.disk.integrity.to_heal(now, HEAL_INTERVAL) {
        let shared = shared.clone();
        shared.context.clone().spawn(async move { heal(&shared, &key).await });
    }
}

/// Fetches a damaged last copy from its origin again. If other copies exist, the balancer repairs it instead.
async fn heal(shared: &Arc<Shared>, key: &Key) {
    let me = &shared.context.name;
    let has_other = shared.lookup.live_holders(key).iter().any(|(node, state)| node != me && state.has_it());
    if has_other || !shared.disk.integrity.is_damaged(key) {
        return;
    }
    let timeout_ms = u32::try_from(HEAL_INTERVAL.as_millis()).unwrap_or(u32::MAX);
    let wanted = Wanted { apart_from: std::slice::from_ref(me), ..Wanted::for_request(key, timeout_ms) };
    match ensure(shared, &wanted).await {
        Ok(Ensured::Ready(_)) => {}
        outcome => debug!(%key, ?outcome, "cannot repair the only copy yet"),
    }
}

async fn check(shared: &Arc<Shared>, provider: &dyn Provider, key: &Key, why: Why, reading: &ScrubThrottle) {
    let is_there = || shared.lookup.own_claim(key).is_some_and(HolderState::has_it);
    if !is_there() {
        return;
    }
    if shared.routing.running_updates.is_running(key) {
        return shared.disk.integrity.check_later(shared.context.uptime(), key);
    }
    shared.disk.integrity.note_check(shared.context.uptime(), key, why);
    // Read the claim first: an update writes to disk before it claims.
    let claimed = shared.ports.registry.versions(key.clone(), vec![shared.context.name.clone()]).await;
    let claimed = claimed.map(|versions| versions.copied).unwrap_or_default();
    let before = provider.version(key).await.ok().flatten();
    let why = match AssertUnwindSafe(provider.verify(key, reading)).catch_unwind().await {
        // The disk has lost a write.
        Ok(Ok(())) if before.is_some_and(|here| here.is_older_than(claimed)) => {
            format!("found version {} on disk, expected {claimed}", before.unwrap_or_default()).into()
        }
        Ok(Ok(())) => return,
        Ok(Err(ServeError::NotHeld)) => return correct_claim(shared, key, &Rejection::NotHeld).await,
        Ok(Err(ServeError::Overloaded { reason, .. } | ServeError::Suspect(reason))) => {
            return debug!(%key, %reason, "cannot verify the key");
        }
        Ok(Err(ServeError::Failed(why))) => why,
        Err(_) => return error!(%key, "the provider panicked while verifying a key"),
    };
    // An update may have replaced what was read.
    let has_changed = provider.version(key).await.ok().flatten() != before;
    if !has_changed && is_there() && !shared.routing.running_updates.is_running(key) {
        warn!(%key, %why, "the copy is damaged");
        correct_claim(shared, key, &Rejection::Failed(why.to_string())).await;
    } else {
        shared.disk.integrity.check_later(shared.context.uptime(), key);
    }
}

/// The walk over all keys.
struct Scrubber {
    shared: Arc<Shared>,
    pass: Pass,
    /// The number of held keys, and when it was counted.
    held: usize,
    looked: Option<Duration>,
    /// The next keys.
    ahead: VecDeque<Key>,
    written: Duration,
}

impl Scrubber {
    async fn new(shared: Arc<Shared>) -> Self {
        let record = match shared.context.world.disk() {
            Some(disk) => disk.read(RECORD).await.ok().flatten(),
            None => None,
        };
        let pass = record.and_then(|bytes| codec::decode(&bytes).ok());
        let pass = pass.unwrap_or_else(|| Pass::new(shared.context.world.unix_ms()));
        let written = shared.context.uptime();
        Self { shared, pass, held: 0, looked: None, ahead: VecDeque::new(), written }
    }

    /// Returns the time until the next key is due, or `None` if periodic scrubbing is off.
    async fn pause(&mut self) -> Option<Duration> {
        let now = self.shared.context.uptime();
        let interval = self.shared.context.config.scrub_interval;
        if interval.is_zero() {
            return None;
        }
        if self.looked.is_none_or(|looked| now >= looked + CHECK_INTERVAL) {
            let counts = self.shared.ports.registry.summarize().await.unwrap_or_default();
            self.held = counts.ready.get(&self.shared.context.name).copied().unwrap_or(0);
            self.looked = Some(now);
            self.shared.disk.integrity.pass.publish(Arc::new(Some(self.pass.clone())));
        }
        let now_ms = self.shared.context.world.unix_ms();
        self.pass.keep_time(now_ms);
        Some(self.pass.due_in(now_ms, self.held, interval))
    }

    /// Returns the next held key. After the last one, a new pass begins.
    async fn next(&mut self) -> Option<Key> {
        while self.ahead.is_empty() {
            let after = self.pass.after.clone();
            let page = page(&self.shared.ports.registry, after, self.shared.context.limits.slice_keys).await.ok()?;
            let is_here = |key: &Key| self.shared.lookup.own_claim(key).is_some_and(HolderState::has_it);
            self.ahead.extend(page.keys.into_iter().filter(is_here));
            if self.ahead.is_empty() {
                let Some(next) = page.next else {
                    info!(keys = self.pass.checked, "scrub pass finished");
                    self.pass = Pass::new(self.shared.context.world.unix_ms());
                    self.write().await;
                    return None;
                };
                self.pass.after = Some(next);
            }
        }
        self.ahead.pop_front()
    }

    async fn checked(&mut self, key: Key) {
        self.pass.checked(key);
        if self.shared.context.uptime() >= self.written + RECORD_INTERVAL {
            self.write().await;
        }
    }

    /// Saves a checkpoint, so that the pass resumes after a restart.
    async fn write(&mut self) {
        self.written = self.shared.context.uptime();
        let (Some(disk), Ok(bytes)) = (self.shared.context.world.disk(), codec::encode(&self.pass)) else { return };
        if let Err(error) = disk.replace(RECORD, bytes.into()).await {
            debug!(%error, "cannot save the scrub position");
        }
    }
}
