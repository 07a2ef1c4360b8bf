//! Refuses a key whose parent is [removed](super::removal), such as an LFS object of a deleted repository.

use std::sync::Arc;

use super::{removal, revalidate::revalidate};
use crate::{
    core::{
        catalog::Refusal,
        router::{Awaits, Validated},
    },
    key::Key,
    provider::Scope,
    route_error::RouteError,
    runtime::{Shared, nested::without_slot, removals, validations::ValidationTerms},
};

/// Returns the refused key that `key` belongs to, such as the repository of an LFS object.
pub(super) fn find(shared: &Shared, key: &Key) -> Option<(Key, Refusal)> {
    if !shared.lookup.policy.has_removals() {
        return None;
    }
    let parent = removals::removed_with(&shared.context, &shared.lookup, key)?;
    removal::refusal(shared, &parent).map(|refusal| (parent, refusal))
}

/// Fails unless the origin serves the refused `parent` again.
pub(super) async fn recheck(shared: &Arc<Shared>, (parent, refusal): (Key, Refusal)) -> Result<(), RouteError> {
    let context = &shared.context;
    let main_names = context.provider.as_ref().and_then(|provider| provider.scoped(&parent)?.main_names());
    let terms = ValidationTerms {
        scope: main_names.unwrap_or_else(Scope::all),
        max_age: context.config.not_found_ttl_or_default(),
        wait: context.wait_for(&parent),
        awaits: Awaits::Copy,
    };
    let validated = without_slot(Box::pin(revalidate(shared, &parent, &terms, &[]))).await;
    let is_back = matches!(validated, Some((_, Validated::Fresh { .. } | Validated::FreshAt { .. })));
    if is_back || removal::refusal(shared, &parent).is_none() { Ok(()) } else { Err(removal::error(refusal, parent)) }
}
