//! Copies the deny rules of upstream tiers into the catalog, as [inherited] records.
//!
//! Every member polls, so the rules arrive while any of them reaches the upstream. A member writes only the records that differ, and
//! removes only records that it had before it sent the poll. No request waits for a poll, and a failed poll changes nothing.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{debug, info, warn};

use super::{broadcast_intent, key_sets};
use crate::{
    core::catalog::{Intent, IntentError},
    key::Key,
    provider::{
        UpdateError,
        deny::inherited::{self, InheritedKey, Records},
        tier::{HostKind, HttpOrigin, Marker, PollStep, poll_step},
    },
    runtime::{Shared, ports::registry::Which},
};

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before the second poll. By then, a client's request has usually shown whether the origin is a tier, and
/// the settings of the other members are known.
const SETTLE_TIME: Duration = Duration::from_secs(30);
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// The records in one write. This many fit into one message, even with the longest key and reason.
const BATCH_KEYS: usize = 256;

/// Starts a poll for each HTTP origin. An offline node keeps the rules that it has.
pub(crate) fn start(shared: &Arc<Shared>) {
    let Some(provider) = shared.context.provider.as_ref().filter(|_| !shared.context.is_offline) else { return };
    let origins = provider.key_origins();
    let mut polled = Vec::new();
    for (prefix, origin) in &origins.0 {
        let (Some(origin), Some(marker)) = (origin.clone(), inherited::marker_key(prefix)) else { continue };
        let prefixes = origins.prefixes();
        let poll = RulePoll { shared: shared.clone(), prefix: prefix.clone(), prefixes, marker, origin };
        shared.context.spawn(poll.run());
        polled.push(prefix.clone());
    }
    shared.context.spawn(clear_orphans(shared.clone(), polled));
}

/// The poll of one origin.
struct RulePoll {
    shared: Arc<Shared>,
    prefix: String,
    /// The key prefixes of all origins.
    prefixes: Vec<String>,
    marker: Key,
    origin: Arc<dyn HttpOrigin>,
}

impl RulePoll {
    async fn run(self) {
        let had_copies = self.has_scanned_copies().await;
        let mut probed = None;
        let mut is_failing = false;
        let mut is_settled = false;
        loop {
            let due = Instant::now() + if is_settled { POLL_INTERVAL } else { SETTLE_TIME };
            let was_tier = self.origin.kind() == Some(HostKind::Tier);
            let result = self.poll(&mut probed, had_copies && is_settled).await;
            match &result {
                Err(error) if !is_failing => {
                    warn!(prefix = self.prefix, %error, "cannot get the deny rules of the upstream tier; the stored ones still apply");
                }
                Ok(()) if is_failing => info!(prefix = self.prefix, "got the deny rules of the upstream tier again"),
                _ => {}
            }
            is_failing = result.is_err();
            is_settled = true;
            if was_tier {
                sleep_until(due).await;
            } else {
                let _ = timeout_at(due, self.origin.until_tier()).await;
            }
        }
    }

    /// Waits for the scan after the start, and returns whether it has found keys of this origin.
    async fn has_scanned_copies(&self) -> bool {
        let shared = &*self.shared;
        while !shared.disk.scanned.load(Ordering::Acquire) {
            sleep(SCAN_INTERVAL).await;
        }
        let is_own = |key: &Key| shared.lookup.own_claim(key).is_some();
        key_sets::find(&shared.into(), Which::All, &self.prefix, 1, is_own).await.is_ok_and(|keys| !keys.is_empty())
    }

    /// Polls once. `probed` caches the first answer to a probe of whether the origin is a tier, so that it is not probed again.
    async fn poll(&self, probed: &mut Option<HostKind>, has_unexplained_copies: bool) -> Result<(), PollError> {
        let stored = self.shared.lookup.policy.denied.load().inherited().remove(&self.prefix).unwrap_or_default();
        let marker = match stored.get(&self.marker) {
            Some(fingerprint) if **fingerprint == self.origin.fingerprint() => Marker::Current,
            None if stored.is_empty() => Marker::Missing,
            _ => Marker::Foreign,
        };
        let step = |probed| poll_step(self.origin.kind().or(probed), marker, has_unexplained_copies);
        if step(*probed) == PollStep::Probe {
            let answer = timeout(POLL_INTERVAL, self.origin.probe()).await;
            debug!(prefix = self.prefix, ?answer, "asked whether the origin is a tier");
            *probed = answer.ok().and_then(Result::ok);
        }
        match step(*probed) {
            PollStep::Fetch => self.fetch(&stored).await,
            PollStep::Clear if do_members_agree(&self.shared) => write(&self.shared, &stored, &Records::new()).await,
            PollStep::Clear | PollStep::Probe | PollStep::Nothing => Ok(()),
        }
    }

    async fn fetch(&self, stored: &Records) -> Result<(), PollError> {
        let shown = match timeout(POLL_INTERVAL, self.origin.deny_rules()).await.map_err(|_| PollError::Timeout)? {
            Ok(shown) => shown,
            // The URL now leads to a server that is not a tier.
            Err(UpdateError::NotFound) if self.origin.kind() == Some(HostKind::Plain) => {
                return write(&self.shared, stored, &Records::new()).await;
            }
            Err(UpdateError::NotFound) => return Err(PollError::NoList),
            Err(error) => return Err(error.into()),
        };
        let mut wanted = inherited::records_for(&self.prefix, &self.prefixes, &shown.rules);
        // Keep the stored rules that the upstream hides from this tier: losing a read right there must not lift a rule.
        for (key, reason) in stored {
            let Some(pattern) = InheritedKey::parse(key).and_then(InheritedKey::pattern) else { continue };
            let kind = self.shared.context.mount_of(&pattern).map_or("", |mount| mount.0.kind());
            if !shown.would_show(&pattern, kind) {
                wanted.entry(key.clone()).or_insert_with(|| reason.clone());
            }
        }
        wanted.retain(|_, reason| Intent::Deny { reason: reason.clone() }.is_valid());
        // Members that name different nodes of the upstream would keep replacing each other's marker.
        let kept = stored.get(&self.marker).filter(|_| !do_members_agree(&self.shared)).cloned();
        wanted.insert(self.marker.clone(), kept.unwrap_or_else(|| self.origin.fingerprint().into()));
        write(&self.shared, stored, &wanted).await
    }
}

#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("timed out after {POLL_INTERVAL:?}")]
    Timeout,
    #[error("it has no /-/deny; a proxy in front of it has to pass that route on")]
    NoList,
    #[error(transparent)]
    Origin(#[from] UpdateError),
    #[error(transparent)]
    Catalog(#[from] IntentError),
}

/// Removes the records of origins that are no longer configured, or no longer HTTP servers.
async fn clear_orphans(shared: Arc<Shared>, polled: Vec<String>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let stored = shared.lookup.policy.denied.load().inherited();
        for (prefix, records) in stored.iter().filter(|(prefix, _)| !polled.contains(prefix)) {
            if do_members_agree(&shared)
                && let Err(error) = write(&shared, records, &Records::new()).await
            {
                debug!(prefix, %error, "cannot remove the deny rules of a former origin");
            }
        }
    }
}

/// Returns whether this node knows that no live member has other origins.
fn do_members_agree(shared: &Shared) -> bool {
    *shared.lifecycle.ready.borrow()
        && shared.context.uptime() >= shared.lookup.settled_at()
        && shared.gossip.settings.snapshot().is_empty()
}

async fn write(shared: &Shared, stored: &Records, wanted: &Records) -> Result<(), PollError> {
    let parts = shared.into();
    let mut result = Ok(());
    for (reason, keys) in inherited::changes(stored, wanted) {
        let intent = reason.map_or(Intent::Undeny, |reason| Intent::Deny { reason });
        for batch in keys.chunks(BATCH_KEYS) {
            // A full catalog must not keep rules from being removed.
            result = result.and(broadcast_intent::write_all(&parts, batch, intent.clone()).await.map(drop));
        }
    }
    Ok(result?)
}
