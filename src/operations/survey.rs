//! Checks a sample of an origin's keys before a deletion takes effect; [`Survey`] has the rule.
//!
//! This node's own refreshes are not enough evidence. Other nodes refresh most of the keys, and those may not be due
//! yet.

use std::{collections::BTreeMap, hash::BuildHasher, pin::pin, time::Duration};

use foldhash::fast::FixedState;
use futures::{StreamExt, stream};
use rand::RngExt;

use crate::{
    core::{
        catalog::{OriginAnswer, Removal},
        refresh::{Survey, Verdict},
    },
    key::Key,
    operations::{activity, last_copy::probe, pages::pages},
    provider::{RemovalPolicy, UpdateError},
    runtime::{Shared, removals, shared::parts},
};

/// Other keys in a survey. A clear majority ends it after half of them.
const SAMPLE_KEYS: usize = 32;
/// The concurrent probes of a survey that a client waits for. This many are a majority of the sample, so they usually decide it.
const PROBES_AT_ONCE: usize = 17;
/// How long a verdict is cached. It applies to the other keys of the same package, or to all keys if the origin has lost most.
const VERDICT_TTL: Duration = Duration::from_secs(10);

/// What a survey decides about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stake {
    /// Whether clients get 404. Keys that are already refused are not sampled. Otherwise old nightly builds that the
    /// origin has rotated out would make it look forever as if the origin had lost most keys.
    Reads,
    /// Whether the copies are dropped. Only keys that an earlier survey has found deleted are not sampled.
    Copies,
}

parts! {
    /// The parts of the node that surveys and the refresher use.
    pub(crate) struct Parts {
        takes: context, lookup, routing;
        asks: registry;
    }
}

/// Returns whether the origin has lost most of the held keys, not just `missing`. Only one such survey runs per origin (single flight).
pub(crate) async fn has_vanished(shared: &Shared, missing: &Key) -> bool {
    let Shared { context, routing, .. } = shared;
    let reports = &routing.origins.removals;
    let origin = routing.origins.name_of(missing);
    let family = context.mount_of(missing).map_or(missing.as_str(), |mount| mount.0.family(missing));
    let recent = reports.verdicts().get(&origin, context.uptime()).cloned();
    if let Some((verdict, _)) = recent.filter(|(verdict, of)| *verdict == Verdict::Vanished || of == family) {
        return verdict == Verdict::Vanished;
    }
    let run = async {
        let verdict = survey(&shared.into(), &shared.into(), missing, Stake::Reads).await?;
        reports.verdicts().insert(origin.clone(), (verdict, family.to_owned()), context.uptime(), VERDICT_TTL);
        Some(verdict)
    };
    reports.surveys.join_next(&origin, Box::pin(run)).await == Some(Verdict::Vanished)
}

/// Surveys the origin of the key that is `missing`. Returns `None` if too many requests fail.
pub(crate) async fn survey(parts: &Parts, activity: &activity::Parts, missing: &Key, stake: Stake) -> Option<Verdict> {
    let sample = sample(parts, missing, stake).await?;
    let mut survey = Survey::new(sample.len());
    let concurrency = if stake == Stake::Reads { PROBES_AT_ONCE } else { 1 };
    let probes = stream::iter(sample).map(|key| async move { (presence(parts, activity, &key).await, key) });
    let mut probes = probes.buffer_unordered(concurrency);
    let mut absent = Vec::new();
    while survey.verdict().is_none() {
        let (presence, key) = probes.next().await?;
        if let Some(presence) = presence {
            survey.record(presence == Presence::There);
        }
        if presence == Some(Presence::Absent) {
            absent.push(key);
        }
    }
    if stake == Stake::Reads && survey.verdict() == Some(Verdict::Vanished) {
        start_grace_periods(parts, &absent);
    }
    survey.verdict()
}

/// Records that the origin lacks the `absent` files, since no client may ever request them again. Repositories are
/// skipped: their probe also fails if they have no commits, and their refresh detects a removal anyway.
fn start_grace_periods(Parts { context, routing, .. }: &Parts, absent: &[Key]) {
    for key in absent {
        if !context.is_repository(key) && removals::policy(context, key) != RemovalPolicy::RefuseDenied {
            routing.origins.removals.add(key, OriginAnswer::Vanished);
        }
    }
}

/// Draws other held keys of the same origin at random. Of keys that share their fate, such as those of one package, only the
/// first counts. The artifacts of packages do not count, because nothing would notice that the origin has rotated them.
async fn sample(parts: &Parts, missing: &Key, stake: Stake) -> Option<Vec<Key>> {
    let Parts { context, lookup, routing, registry } = parts;
    let origin = routing.origins.name_of(missing);
    let hasher = FixedState::with_seed(context.rng().random());
    let family = |key: &Key| match context.mount_of(key) {
        _ if removals::removed_with(context, lookup, key).is_some() => None,
        Some(mount) if !mount.0.is_mutable(key) && mount.0.kind() != "files" => None,
        Some(mount) => Some(hasher.hash_one(mount.0.family(key))),
        None => Some(hasher.hash_one(key)),
    };
    let is_known = |key: &Key| match stake {
        Stake::Reads => removals::is_removed(context, lookup, key),
        Stake::Copies => lookup.policy.removal(key) == Some(Removal::Deleted),
    };
    let own = family(missing);
    let mut drawn = BTreeMap::new();
    let mut pages = pin!(pages(registry, None, context.limits.page_keys));
    while let Some(page) = pages.next().await {
        for key in page.ok()?.keys {
            if routing.origins.name_of(&key) == origin
                && let Some(family) = family(&key).filter(|family| Some(*family) != own)
                && !lookup.ready_holders(&key).is_empty()
                && !is_known(&key)
            {
                drawn.entry(family).or_insert(key);
            }
            if drawn.len() > SAMPLE_KEYS {
                drawn.pop_last();
            }
        }
    }
    Some(drawn.into_values().collect())
}

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    There,
    Absent,
    Denied,
}

async fn presence(parts: &Parts, activity: &activity::Parts, key: &Key) -> Option<Presence> {
    let origins = &parts.routing.origins;
    if origins.rate_limit(key).is_some() {
        return None;
    }
    tokio::time::sleep(origins.reserve(key, Duration::MAX)?).await;
    match probe(&parts.context, origins, key).await {
        Ok(Some(true)) => Some(Presence::There),
        Ok(Some(false)) | Err(UpdateError::NotFound) => Some(Presence::Absent),
        // The provider cannot probe, so go by the key's last refresh.
        Ok(None) => {
            let refresher = parts.lookup.holders_by_preference(key).into_iter().next()?;
            let is_absent = activity::at(activity, &refresher, key).await?.not_found;
            Some(if is_absent { Presence::Absent } else { Presence::There })
        }
        Err(UpdateError::Denied(_)) => Some(Presence::Denied),
        Err(_) => None,
    }
}
