//! Checks a sample of an origin's keys before a deletion takes effect; [`Survey`] has the rule.
//!
//! This node's own refreshes are not enough evidence. Other nodes refresh most of the keys, and those may not be due
//! yet.

use std::{collections::BTreeMap, hash::BuildHasher, pin::pin, time::Duration};

use foldhash::fast::FixedState;
use futures::{StreamExt, stream};
use rand::RngExt;

use crate::{
    core::refresh::{Survey, Verdict},
    key::Key,
    operations::{activity, last_copy::probe, pages::pages},
    provider::{Block, UpdateError},
    runtime::shared::parts,
};

/// Other keys in a survey. A clear majority ends it after half of them.
const SAMPLE_KEYS: usize = 32;

parts! {
    /// The parts of the node that surveys and the refresher use.
    pub(crate) struct Parts {
        takes: context, lookup, routing;
        asks: registry;
    }
}

/// Surveys the origin of the key that is `missing`. Returns `None` if too many requests fail.
pub(crate) async fn survey(
    parts: &Parts,
    activity: &activity::Parts,
    missing: &Key,
    concurrency: usize,
) -> Option<Verdict> {
    let sample = sample(parts, missing).await?;
    let mut survey = Survey::new(sample.len());
    let probes = stream::iter(sample).map(|key| async move { is_present(parts, activity, &key).await });
    let mut probes = probes.buffer_unordered(concurrency);
    while survey.verdict().is_none() {
        if let Some(is_present) = probes.next().await? {
            survey.record(is_present);
        }
    }
    survey.verdict()
}

/// Draws other held keys of the same origin at random. Of keys that share their fate, such as those of one package, only the
/// first counts.
async fn sample(parts: &Parts, missing: &Key) -> Option<Vec<Key>> {
    let Parts { context, lookup, routing, registry } = parts;
    let origin = routing.origins.name_of(missing);
    let hasher = FixedState::with_seed(context.rng().random());
    let family = |key: &Key| match context.mount_of(key) {
        Some(mount) => Block::parse(key).is_none().then(|| hasher.hash_one(mount.0.family(key))),
        None => lookup.policy.parent_of(key).is_none().then(|| hasher.hash_one(key)),
    };
    let own = family(missing);
    let mut drawn = BTreeMap::new();
    let mut pages = pin!(pages(registry, None, context.limits.page_keys));
    while let Some(page) = pages.next().await {
        for key in page.ok()?.keys {
            if routing.origins.name_of(&key) == origin
                && let Some(family) = family(&key).filter(|family| Some(*family) != own)
                && !lookup.ready_holders(&key).is_empty()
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

async fn is_present(parts: &Parts, activity: &activity::Parts, key: &Key) -> Option<bool> {
    let origins = &parts.routing.origins;
    if origins.rate_limit(key).is_some() {
        return None;
    }
    tokio::time::sleep(origins.reserve(key, Duration::MAX)?).await;
    match probe(&parts.context, origins, key).await {
        Ok(Some(is_present)) => Some(is_present),
        // The provider cannot probe, so go by the key's last refresh.
        Ok(None) => {
            let refresher = parts.lookup.holders_by_preference(key).into_iter().next()?;
            Some(!activity::at(activity, &refresher, key).await?.not_found)
        }
        Err(UpdateError::NotFound | UpdateError::Denied(_)) => Some(false),
        Err(_) => None,
    }
}
