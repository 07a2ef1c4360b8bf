//! Lists, adds and removes deny rules.

use std::sync::Arc;

use axum::{extract::State as Shared, response::Response};
use schemars::JsonSchema;
use serde::Deserialize;

use super::extract::{Parameters, Reader, ToDeny, json_response};
use crate::{
    api,
    gateway::{problem::Problem, state::State},
    provider::deny::split_version,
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
    ToDeny(pattern): ToDeny,
    Parameters(DenyParams { reason }): Parameters<DenyParams>,
) -> Result<Response, Problem> {
    let ack = state.client.deny(&pattern, &reason).await?;
    let is_stray = split_version(pattern.as_str()).is_some()
        && state.transport.mount_of(&pattern).is_none()
        && !pattern.as_str().starts_with('*');
    let note =
        is_stray.then(|| format!("{pattern} does not begin with the name of a mirror, so it may match no version"));
    Ok(json_response(api::IntentAck { note, ..ack.into() }))
}

pub(super) async fn remove(Shared(state): Shared<Arc<State>>, ToDeny(pattern): ToDeny) -> Result<Response, Problem> {
    let note =
        (!state.client.has_deny_rule(&pattern)).then(|| format!("there was no rule {pattern}; see `deny --list`"));
    Ok(json_response(api::IntentAck { note, ..state.client.undeny(&pattern).await?.into() }))
}
