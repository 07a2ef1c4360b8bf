//! Lists, adds and removes deny rules.

use std::sync::Arc;

use axum::{Extension, extract::State as Shared, response::Response};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    coverage,
    extract::{Parameters, Reader, ToDeny, json_response},
};
use crate::{
    api,
    core::catalog::Intent,
    gateway::{auth::principal::Principal, problem::Problem, state::State},
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DenyParams {
    /// What clients are told, in at most 1,000 bytes.
    #[serde(default)]
    reason: String,
}

pub(super) async fn list(Shared(state): Shared<Arc<State>>, Reader(principal): Reader) -> Response {
    let mut rules = state.client.deny_rules();
    rules.retain(|rule| principal.may_see(rule.pattern.as_str()) || principal.may_deny(rule.pattern.as_str()));
    json_response(api::documents::<_, api::DenyRule>(rules))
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
    let note = (!state.client.has_deny_rule(&patterns[0]))
        .then(|| format!("there was no rule {}; see `deny --list`", patterns[0]));
    Ok(json_response(api::IntentAck { note, ..state.client.write_rules(&patterns, Intent::Undeny).await?.into() }))
}
