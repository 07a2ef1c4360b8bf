//! The application's caches and actors. Ids and states are its data, so only the operator may read them.
//!
//! An id is always in the query: it may be any text, and the path of a change is in an event that monitors see.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, RawPathParams, State as Shared},
    response::Response,
};
use http::{StatusCode, request::Parts};
use schemars::JsonSchema;
use serde::Deserialize;

use super::extract::{Monitor, Operator, Parameters, json_response};
use crate::{
    api,
    app::{
        durable_actors::{Cursor, InspectError, MessageId},
        inspect::{Actors, Audience},
    },
    gateway::{problem::Problem, state::State},
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct IdsParams {
    /// The `next` of the previous page.
    after: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ActorParams {
    /// The JSON of a durable actor's id, where a string needs no quotes, or the key of a key actor.
    id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MessagesParams {
    /// List only the messages to this actor.
    id: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
}

/// The actor type in the path, which a live member must have. The handler must check for the [`Operator`] first.
pub(super) struct OfType(Actors);

/// The message id in the path.
pub(super) struct Message(MessageId);

pub(super) async fn app(
    Shared(state): Shared<Arc<State>>,
    _: Monitor,
    audience: Audience,
) -> Result<Response, Problem> {
    let _permit = state.admin_limits.usage.acquire().await?;
    Ok(json_response(api::App::from(state.client.survey(audience).await)))
}

pub(super) async fn ids(
    Shared(state): Shared<Arc<State>>,
    _: Operator,
    OfType(actors): OfType,
    Parameters(IdsParams { after }): Parameters<IdsParams>,
) -> Result<Response, Problem> {
    let _permit = state.admin_limits.inspections.acquire().await?;
    let page = actors.ids(cursor(after)?).await.map_err(failed)?;
    Ok(json_response(api::ActorIds::from(page)))
}

pub(super) async fn inspect(
    Shared(state): Shared<Arc<State>>,
    _: Operator,
    OfType(actors): OfType,
    Parameters(ActorParams { id }): Parameters<ActorParams>,
) -> Result<Response, Problem> {
    let _permit = state.admin_limits.inspections.acquire().await?;
    Ok(json_response(api::Actor::from(actors.inspect(&id).await.map_err(failed)?)))
}

pub(super) async fn messages(
    Shared(state): Shared<Arc<State>>,
    _: Operator,
    OfType(actors): OfType,
    Parameters(MessagesParams { id, after }): Parameters<MessagesParams>,
) -> Result<Response, Problem> {
    let _permit = state.admin_limits.inspections.acquire().await?;
    let page = actors.pending(id.as_deref(), cursor(after)?).await.map_err(failed)?;
    Ok(json_response(api::ActorMessages::from(page)))
}

pub(super) async fn discard(
    _: Operator,
    OfType(actors): OfType,
    Message(message): Message,
    Parameters(ActorParams { id }): Parameters<ActorParams>,
) -> Result<Response, Problem> {
    if !actors.discard(&id, message).await.map_err(failed)? {
        let detail = format!("no message {message} waits for that actor; it may have taken effect");
        return Err(Problem::new(StatusCode::NOT_FOUND, "no-message", "No such message", detail));
    }
    Ok(json_response(api::Discarded { message: message.to_string() }))
}

pub(super) async fn discard_all(
    _: Operator,
    OfType(actors): OfType,
    Parameters(ActorParams { id }): Parameters<ActorParams>,
) -> Result<Response, Problem> {
    let count = actors.discard_all(&id).await.map_err(failed)?;
    Ok(json_response(api::DiscardedAll { count }))
}

impl FromRequestParts<Arc<State>> for OfType {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<State>) -> Result<Self, Problem> {
        let name = path_parameter(parts, "type").await?;
        let actors = state.client.actors(&name);
        let known = Vec::from_iter(actors.known_types());
        if !known.contains(&name) {
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            let detail = format!("no live member has the actor type {name:?}; they have {known}");
            return Err(Problem::new(StatusCode::NOT_FOUND, "no-actor-type", "No such actor type", detail));
        }
        Ok(Self(actors))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Message {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let id = path_parameter(parts, "message").await?.parse::<MessageId>();
        id.map(Self).map_err(|error| Problem::bad_request(error.to_string()))
    }
}

async fn path_parameter(parts: &mut Parts, name: &str) -> Result<String, Problem> {
    let all = RawPathParams::from_request_parts(parts, &()).await;
    let all = all.map_err(|error| Problem::bad_request(error.body_text()))?;
    let (_, value) = all.iter().filter(|(other, _)| *other == name).last().expect("the route has the parameter");
    Ok(value.to_owned())
}

fn cursor(after: Option<String>) -> Result<Option<Cursor>, Problem> {
    let invalid = || Problem::bad_request("`after` must be the `next` of an earlier page");
    after.map(|text| api::parse_cursor(&text).ok_or_else(invalid)).transpose()
}

fn failed(error: InspectError) -> Problem {
    if error.is_invalid {
        return Problem::bad_request(error.to_string());
    }
    Problem::new(StatusCode::BAD_GATEWAY, "actors-unavailable", "The actors are unavailable", error.to_string())
}
