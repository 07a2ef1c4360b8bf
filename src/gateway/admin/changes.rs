//! Endpoints that change state. Each requires a right, and is recorded by `audit`.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::State as Shared,
    response::{IntoResponse, Response},
};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    bulk_update::BulkUpdate,
    extract::{Drainer, MemberName, Operator, Parameters, ToForget, ToPin, ToUnpin, ToUpdate, json_response},
    redaction::Search,
};
use crate::{
    api,
    config::REPLICAS_MAX,
    core::{
        catalog::{KeyPattern, is_pattern},
        registry::HolderState,
    },
    gateway::{
        auth::{principal::Principal, rules::Right},
        problem::Problem,
        state::{Controls, State},
    },
    operations::{
        key_sets,
        update::{end_absences, skipped_holders},
    },
    provider::AtLeast,
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UpdateParams {
    /// Wait for the update, and return each replica's result instead of 202.
    #[serde(default)]
    wait: bool,
    /// Wait for this version or commit. The origin is contacted only if the replicas lack it; 404 if it does too.
    #[serde(rename = "at-least")]
    #[schemars(with = "Option<String>")]
    at_least: Option<AtLeast>,
}

pub(super) async fn update(
    Shared(state): Shared<Arc<State>>,
    ToUpdate(key): ToUpdate,
    Extension(principal): Extension<Principal>,
    Parameters(UpdateParams { wait, at_least }): Parameters<UpdateParams>,
) -> Result<Response, Problem> {
    let overloaded = || Problem::overloaded("too many updates are in progress; retry later");
    if is_pattern(&key) {
        let permit = state.background.permit().ok_or_else(overloaded)?;
        let mut keys = key_sets::to_update(&state.client.shared().as_ref().into(), &KeyPattern::new(&key)).await;
        let search = Search::new(&state.client, &principal, &key);
        keys.retain(|key| principal.may(Right::Update, key.as_str()) && search.may_find(key));
        // File names may contain wildcard characters.
        let is_literal = keys.contains(&key) || (keys.is_empty() && !key.as_str().contains('*'));
        if !is_literal {
            if at_least.is_some() {
                return Err(Problem::bad_request(format!("`at-least` takes a key, not a pattern: {key}")));
            }
            end_absences(state.client.shared(), &key).await;
            let update = BulkUpdate::new(state.client.clone(), key, keys, permit)?;
            return Ok(if wait { json_response(update.run().await) } else { update.start() });
        }
    }
    if wait || at_least.is_some() {
        let _permit = state.background.permit().ok_or_else(overloaded)?;
        let skipped = api::documents(skipped_holders(state.client.shared(), &key));
        let updated = match at_least {
            Some(wanted) => state.client.update_at_least(&key, &wanted).await?,
            None => state.client.update(&key).await?,
        };
        let replicas = api::documents(updated);
        return Ok(json_response(api::UpdatedKey { key, replicas, skipped }));
    }
    state.background.update(&state.client, &key).then_some(()).ok_or_else(overloaded)?;
    Ok((StatusCode::ACCEPTED, json_response(api::Started::of(key))).into_response())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PinParams {
    /// The number of replicas. Defaults to the configured number.
    #[schemars(range(min = 1, max = REPLICAS_MAX))]
    replicas: Option<usize>,
    /// Reads the path as a data URL with this query, which may be empty, and pins its package, repository or file.
    #[serde(rename = "url-query")]
    _url_query: Option<String>,
}

pub(super) async fn pin(
    Shared(state): Shared<Arc<State>>,
    ToPin(key): ToPin,
    Parameters(PinParams { replicas, .. }): Parameters<PinParams>,
) -> Result<Response, Problem> {
    Ok(json_response(api::IntentAck::from(state.client.pin(&key, replicas).await?)))
}

pub(super) async fn unpin(Shared(state): Shared<Arc<State>>, ToUnpin(key): ToUnpin) -> Result<Response, Problem> {
    let was_pinned = match is_pattern(&key) {
        true => state.client.pins().await.iter().any(|pin| pin.key == key),
        false => state.client.has_pin(&key),
    };
    let ack = state.client.unpin(&key).await?;
    let note = if state.client.locate(&key).pinned {
        Some(format!("{key} is still covered by another pin; see `pins`"))
    } else {
        (!was_pinned).then(|| format!("{key} was not pinned; the unpin is recorded anyway"))
    };
    Ok(json_response(api::IntentAck { note, ..ack.into() }))
}

pub(super) async fn forget(
    Shared(state): Shared<Arc<State>>,
    _: Operator,
    ToForget(key): ToForget,
) -> Result<Response, Problem> {
    if is_pattern(&key) {
        return Ok(json_response(api::IntentAck::from(state.client.forget_matching(&key).await?)));
    }
    let was_held = state.client.shared().lookup.holders(&key).iter().any(|(_, claim)| *claim != HolderState::Failed);
    let ack = state.client.forget(&key).await?;
    let note = (!was_held && ack.keys == 1).then(|| format!("no node has {key}; the forget is recorded anyway"));
    Ok(json_response(api::IntentAck { note, ..ack.into() }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DrainParams {
    /// Leave even if some keys have no other replica.
    #[serde(default)]
    force: bool,
    /// How long to wait for the handoff, such as `5m`.
    #[serde(default, with = "humantime_serde::option")]
    #[schemars(with = "Option<String>")]
    timeout: Option<Duration>,
}

pub(super) async fn drain(
    Shared(state): Shared<Arc<State>>,
    _: Drainer,
    Parameters(DrainParams { force, timeout }): Parameters<DrainParams>,
    MemberName(name): MemberName,
) -> Result<Response, Problem> {
    let drained = state.client.drain(&name, force, timeout).await?;
    if drained.left { Ok(json_response(api::Drained::from(drained))) } else { Err(Problem::last_holder(&drained)) }
}

pub(super) async fn remove_member(
    Shared(state): Shared<Arc<State>>,
    _: Operator,
    MemberName(name): MemberName,
) -> Result<Response, Problem> {
    // A removal scans all known keys.
    let _permit = state.admin_limits.listings.acquire().await?;
    Ok(json_response(api::RemovedMember::from(state.client.remove_member(&name).await?)))
}

pub(super) async fn reload(Shared(state): Shared<Arc<State>>, _: Operator) -> Result<Response, Problem> {
    Ok(json_response(control(&state)?.0.reload().await.map_err(Problem::bad_request)?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LogParams {
    /// A log level or filter.
    level: String,
    /// Restore the previous filter after this time, such as `5m`.
    #[serde(rename = "for", default, with = "humantime_serde::option")]
    #[schemars(with = "Option<String>")]
    duration: Option<Duration>,
}

pub(super) async fn log(
    Shared(state): Shared<Arc<State>>,
    _: Operator,
    Parameters(LogParams { level, duration }): Parameters<LogParams>,
) -> Result<StatusCode, Problem> {
    control(&state)?.0.log(&level, duration).map_err(Problem::bad_request)?;
    Ok(StatusCode::NO_CONTENT)
}

fn control(state: &State) -> Result<&Controls, Problem> {
    let missing = || Problem::bad_request("this program does not support changing settings at run time");
    state.control.as_ref().ok_or_else(missing)
}
