//! The routes of the admin API. `openapi` describes their parameters and responses.
//!
//! | request | answer |
//! | --- | --- |
//! | `GET /-/status`, `/-/members`, `/-/locate/KEY` | [`Status`](crate::api::Status), a list of [`Member`](crate::api::Member), [`Location`](crate::api::Location), with `?explain=true` an [`Explanation`](crate::api::Explanation) |
//! | `GET /-/keys?prefix=&after=&limit=` | a list of keys in order, after `after`, at most `limit` (1 to 10,000; default 1,000); if there may be more, `Link` names the next page |
//! | `GET /-/keys?state=failed&prefix=&limit=&sizes=` | a list of [`Listed`](crate::api::Listed); the state may also be `fetching`, `stale` or `hot` |
//! | `GET /-/keys?under_replicated=true&prefix=&limit=` | a list of [`Shortage`](crate::api::Shortage) |
//! | `GET /-/events?prefix=&since=` | server-sent events: an [`Event`](crate::Event) each, from all nodes; resumed by `Last-Event-ID` |
//! | `GET /-/requests` | server-sent events: an [`Answered`](crate::api::Answered) for each request for data that this node answers |
//! | `GET /-/history/KEY` | [`History`](crate::api::History) |
//! | `POST /-/update/KEY` | 202: it goes on, one at a time and one to follow, however many requests come; with `?wait=true` 200 and each node's result; with `?at-least=` and a version or a commit the same, and the origin is asked only if the copies lack it: 404 if it lacks it, too |
//! | `POST /-/webhook` | what GitHub, GitLab, Gitea, Forgejo and Gogs send after a push, signed with the webhook secret: 202, an update of the repository goes on; 200 if there is nothing to do |
//! | `GET /-/pins` | a list of [`Pin`](crate::api::Pin) |
//! | `PUT /-/pins/KEY?replicas=`, `DELETE /-/pins/KEY`, `DELETE /-/keys/KEY` | pins, unpins, forgets; 200 and [`IntentAck`](crate::api::IntentAck) |
//! | `POST /-/members/NAME/drain?force=&timeout=` | 200 and [`Drained`](crate::api::Drained) when it has left; 409 if it is the last live holder of a key |
//! | `DELETE /-/members/NAME` | 200 and [`RemovedMember`](crate::api::RemovedMember): a member that is gone is removed from the list; 409 if it is alive |
//! | `POST /-/reload` | 200 and [`Reloaded`](crate::api::Reloaded): the program has read its settings again |
//! | `POST /-/log?level=&for=` | 204: the log has this level, or what this filter says; with `for=5m` for that time |
//! | `GET /-/plan?without=N,N&with=N=WEIGHT,..` | [`Plan`](crate::api::Plan): what would move if these members left or joined; 64 names at most, weights up to 1,000 and 20,000 together |
//! | `GET /-/` | a page for people |
//! | `GET /-/healthz` | 200 while the process lives |
//! | `GET /-/readyz` | 200 while the node has joined, serves and has caught up, else 503 and why |
//! | `GET /-/metrics` | OpenMetrics text |
//! | `GET /-/openapi.json` | all of this for programs, as an OpenAPI document |
//!
//! The provider normalizes the key in a path as in a data request. Patterns are taken literally.

use std::sync::Arc;

use axum::{
    Router, middleware,
    response::IntoResponse,
    routing::{MethodRouter, delete, get, post, put},
};
use http::{Method, Uri};

use super::{
    changes, events,
    extract::{self, Authenticated},
    limits::admit,
    openapi, page, plan, queries, ready, webhook,
};
use crate::gateway::{problem::Problem, state::State};

pub(crate) fn routes(state: Arc<State>) -> Router {
    Router::new()
        .route("/-/", read_only(get(async |_: Authenticated| page::status_page().await)))
        .route("/-/status", read_only(get(queries::status)))
        .route("/-/members", read_only(get(queries::members)))
        .route("/-/keys", read_only(get(queries::keys)))
        .route("/-/keys/{*key}", delete(changes::forget).fallback(|| async { Problem::method("DELETE") }))
        .route("/-/locate/{*key}", read_only(get(queries::locate)))
        .route("/-/events", read_only(get(events::events)))
        .route("/-/requests", read_only(get(events::requests)))
        .route("/-/history/{*key}", read_only(get(events::history)))
        .route("/-/pins", read_only(get(queries::pins)))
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
        .fallback(|method: Method, uri: Uri| async move {
            page::redirect(&method, &uri).unwrap_or_else(|| Problem::unknown_operation(uri.path()).into_response())
        })
        .layer(middleware::from_fn_with_state(state.admin_limits.clone(), admit))
        .with_state(state)
}

fn read_only(method: MethodRouter<Arc<State>>) -> MethodRouter<Arc<State>> {
    method.fallback(|| async { Problem::method("GET, HEAD") })
}
