//! Reports the used space by source and package.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use axum::{Extension, extract::State as Shared, response::Response};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    extract::{Monitor, Parameters, json_response},
    redaction::visible_start,
};
use crate::{
    api::{SourceSpace, Space, SpaceUsed, Unanswered},
    gateway::{auth::principal::Principal, problem::Problem, state::State},
    operations::space::collect,
};

const LIMIT_DEFAULT: usize = 20;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SpaceParams {
    /// Count only keys with this prefix.
    #[serde(default)]
    prefix: String,
    /// How many packages to list for each source. Defaults to 20.
    limit: Option<usize>,
}

pub(super) async fn space(
    Shared(state): Shared<Arc<State>>,
    _: Monitor,
    Extension(principal): Extension<Principal>,
    Parameters(SpaceParams { prefix, limit }): Parameters<SpaceParams>,
) -> Result<Response, Problem> {
    let _permit = state.admin_limits.listings.acquire().await?;
    let shared = state.client.shared();
    let collected = collect(shared, visible_start(&principal, &prefix)).await;
    let mut by_source = BTreeMap::<&str, Vec<_>>::new();
    for (key, (bytes, pinned_bytes)) in collected.sizes {
        by_source.entry(&shared.traffic.usage.meter(&key).name).or_default().push(SpaceUsed {
            name: key.into(),
            bytes,
            pinned_bytes,
        });
    }
    let mut sources =
        Vec::from_iter(by_source.into_iter().map(|(name, all)| summarize(name, all, limit.unwrap_or(LIMIT_DEFAULT))));
    sources.sort_by_key(|source| Reverse(source.total.bytes));
    let missing = collected.missing.into_iter().map(|(node, reason)| Unanswered { node, reason }).collect();
    Ok(json_response(Space { sources, missing }))
}

fn summarize(name: &str, mut largest: Vec<SpaceUsed>, limit: usize) -> SourceSpace {
    let bytes = largest.iter().map(|it| it.bytes).sum();
    let pinned_bytes = largest.iter().map(|it| it.pinned_bytes).sum();
    let omitted = largest.len().saturating_sub(limit);
    largest.sort_by_key(|package| Reverse(package.bytes));
    largest.truncate(limit);
    SourceSpace { total: SpaceUsed { name: name.to_owned(), bytes, pinned_bytes }, largest, omitted }
}
