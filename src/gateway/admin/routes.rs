//! The routes of the admin API. `openapi` describes their parameters and responses.
//!
//! The provider normalizes the key in a path as in a data request. Patterns are taken literally.

use std::sync::Arc;

use axum::{
    Router,
    extract::Request,
    middleware,
    response::IntoResponse,
    routing::{MethodRouter, delete, get, post, put},
};

use super::{
    actors, changes, deny, events,
    extract::{self, Authenticated},
    limits::admit,
    openapi, page, plan, queries, ready,
    redaction::redact_response,
    space, webhook,
};
use crate::gateway::{problem::Problem, state::State};

pub(crate) fn routes(state: Arc<State>) -> Router {
    Router::new()
        .route("/-/", read_only(get(async |_: Authenticated| page::status_page().await)))
        .route("/-/status", read_only(get(queries::status)))
        .route("/-/usage", read_only(get(queries::usage)))
        .route("/-/app", read_only(get(actors::app)))
        .route("/-/actors/{type}", read_only(get(actors::ids)))
        .route("/-/actors/{type}/state", read_only(get(actors::inspect)))
        .route(
            "/-/actors/{type}/messages",
            get(actors::messages)
                .delete(actors::discard_all)
                .fallback(|| async { Problem::method("GET, HEAD, DELETE") }),
        )
        .route(
            "/-/actors/{type}/messages/{message}",
            delete(actors::discard).fallback(|| async { Problem::method("DELETE") }),
        )
        .route("/-/members", read_only(get(queries::members)))
        .route("/-/mirrors", read_only(get(queries::mirrors)))
        .route("/-/keys", read_only(get(queries::keys)))
        .route("/-/keys/{*key}", delete(changes::forget).fallback(|| async { Problem::method("DELETE") }))
        .route("/-/locate/{*key}", read_only(get(queries::locate)))
        .route("/-/events", read_only(get(events::events)))
        .route("/-/requests", read_only(get(events::requests)))
        .route("/-/history/{*key}", read_only(get(events::history)))
        .route("/-/pins", read_only(get(queries::pins)))
        .route("/-/deny", read_only(get(deny::list)))
        .route(
            "/-/deny/{*key}",
            put(deny::add).delete(deny::remove).fallback(|| async { Problem::method("PUT, DELETE") }),
        )
        .route("/-/space", read_only(get(space::space)))
        .route("/-/plan", read_only(get(plan::plan)))
        .route(
            "/-/pins/{*key}",
            put(changes::pin).delete(changes::unpin).fallback(|| async { Problem::method("PUT, DELETE") }),
        )
        .route("/-/members/{name}", delete(changes::remove_member).fallback(|| async { Problem::method("DELETE") }))
        .route("/-/members/{name}/drain", post(changes::drain).fallback(|| async { Problem::method("POST") }))
        .route("/-/update/{*key}", post(changes::update).fallback(|| async { Problem::method("POST") }))
        .route("/-/reload", post(changes::reload).fallback(|| async { Problem::method("POST") }))
        .route("/-/log", post(changes::log).fallback(|| async { Problem::method("POST") }))
        .route("/-/webhook", post(webhook::handler::receive).fallback(|| async { Problem::method("POST") }))
        .route("/-/healthz", read_only(get(|| async { "ok\n" })))
        .route("/-/readyz", read_only(get(ready::readyz)))
        .route("/-/metrics", read_only(get(queries::metrics)))
        .route("/-/openapi.json", read_only(get(|| async { extract::json_response(openapi::document()) })))
        .fallback(|request: Request| async move {
            page::redirect(&request).unwrap_or_else(|| Problem::unknown_operation(request.uri().path()).into_response())
        })
        .layer(middleware::from_fn(redact_response))
        .layer(middleware::from_fn_with_state(state.admin_limits.clone(), admit))
        .with_state(state)
}

fn read_only(method: MethodRouter<Arc<State>>) -> MethodRouter<Arc<State>> {
    method.fallback(|| async { Problem::method("GET, HEAD") })
}
