//! Lists, adds and removes deny rules.

use std::sync::Arc;

use axum::{Extension, extract::State as Shared, response::Response};
use http::HeaderMap;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    coverage,
    extract::{Parameters, Reader, ToDeny, json_response},
};
use crate::{
    api,
    core::catalog::{DenyRule, Intent},
    gateway::{auth::principal::Principal, problem::Problem, state::State},
    key::Key,
    provider::{deny::concern::concerns, tier::LowerTier},
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DenyParams {
    /// What clients are told, in at most 1,000 bytes.
    #[serde(default)]
    reason: String,
}

pub(super) async fn list(
    Shared(state): Shared<Arc<State>>,
    Reader(principal): Reader,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    // A lower tier would drop the rules that this node has yet to learn.
    if LowerTier::parse(&headers).is_some() && state.client.waits_to_be_ready().await.is_some() {
        return Err(Problem::not_ready("the node is still joining the cluster"));
    }
    let readable =
        Vec::from_iter(principal.readable_patterns().into_iter().filter_map(|pattern| Key::new(pattern).ok()));
    let mut rules = state.client.deny_rules();
    rules.retain(|DenyRule { pattern, .. }| {
        principal.may_see_key(&state.client, pattern)
            || principal.may_deny(pattern.as_str())
            || readable.iter().any(|readable| is_concerned(&state, pattern, readable))
    });
    Ok(json_response(api::documents::<_, api::DenyRule>(rules)))
}

fn is_concerned(state: &State, rule: &Key, readable: &Key) -> bool {
    let mirror = [rule, readable].into_iter().find_map(|pattern| state.transport.mount_of(pattern));
    concerns(rule.as_str(), readable.as_str(), mirror.map_or("", |mirror| mirror.0.kind()))
}

pub(super) async fn add(
    Shared(state): Shared<Arc<State>>,
    ToDeny(patterns): ToDeny,
    Extension(principal): Extension<Principal>,
    Parameters(DenyParams { reason }): Parameters<DenyParams>,
) -> Result<Response, Problem> {
    let ack = state.client.add_rules(&patterns, &reason).await?;
    let covered = coverage::of(&state, &patterns).await;
    let note = coverage::warning(&state, &principal, &covered).await;
    Ok(json_response(api::IntentAck { note, covered: Some(covered), ..ack.into() }))
}

pub(super) async fn remove(Shared(state): Shared<Arc<State>>, ToDeny(patterns): ToDeny) -> Result<Response, Problem> {
    let mut rules = state.client.deny_rules();
    rules.retain(|rule| patterns.contains(&rule.pattern));
    let has_own = rules.iter().any(|rule| !rule.inherited);
    let note = match rules.iter().find(|rule| rule.inherited) {
        Some(rule) if has_own => Some(format!("an upstream tier still denies {}", rule.pattern)),
        Some(rule) => {
            return Err(Problem::bad_request(format!(
                "the rule {} comes from an upstream tier; remove it there",
                rule.pattern
            )));
        }
        None if has_own => None,
        None => Some(format!("there was no rule {}; see `deny --list`", patterns[0])),
    };
    Ok(json_response(api::IntentAck { note, ..state.client.write_rules(&patterns, Intent::Undeny).await?.into() }))
}
