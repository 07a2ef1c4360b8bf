//! Checks a sample of an origin's keys before a deleted key is dropped; [`Survey`] has the rule.
//!
//! This node's own refreshes are not enough evidence. Other nodes refresh most of the keys, and those may not be due
//! yet.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use futures::StreamExt;
use rand::RngExt;

use super::Parts;
use crate::{
    core::refresh::{Survey, Verdict},
    key::Key,
    operations::{activity, last_copy::probe, pages::pages},
    provider::UpdateError,
};

/// Other keys in a survey. A clear majority ends it after half of them.
const SAMPLE_KEYS: usize = 32;

/// Surveys the origin of the key that is `missing`, one request at a time. Returns `None` if too many requests fail.
pub(super) async fn survey(parts: &Parts, activity: &activity::Parts, missing: &Key) -> Option<Verdict> {
    let mut sample = sample(parts, missing).await?;
    let mut survey = Survey::new(sample.len());
    while survey.verdict().is_none() {
        if let Some(is_present) = is_present(parts, activity, &sample.pop()?).await {
            survey.record(is_present);
        }
    }
    survey.verdict()
}

/// Draws other held keys of the same origin at random. Children are left out, because they share their parent's fate.
async fn sample(parts: &Parts, missing: &Key) -> Option<Vec<Key>> {
    let Parts { context, lookup, routing, registry } = parts;
    let (origin, mut rng, mut drawn) = (routing.origins.name_of(missing), context.rng(), BTreeMap::new());
    let mut pages = pin!(pages(registry, None, context.limits.page_keys));
    while let Some(page) = pages.next().await {
        for key in page.ok()?.keys {
            if key != *missing
                && lookup.policy.parent_of(&key).is_none()
                && !lookup.ready_holders(&key).is_empty()
                && routing.origins.name_of(&key) == origin
            {
                drawn.insert(rng.random::<u64>(), key);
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
