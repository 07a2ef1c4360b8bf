//! Event streams, and the history of a key.

use std::{borrow::Cow, convert::Infallible, future::ready, sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::State as Shared,
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use futures::{Stream, StreamExt, stream::once};
use http::{HeaderMap, HeaderValue, header};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::{
    extract::{Monitor, Parameters, Reader, VisibleKey, json_response},
    redaction::{Search, visible_json, visible_start},
};
use crate::{
    api,
    gateway::{
        auth::{
            authenticator::Session,
            principal::{ALL, Principal},
            rules::Right,
        },
        problem::Problem,
        state::{Closing, State},
    },
    operations::events::EventItem,
};

/// How often an idle stream sends a comment, so that proxies keep it open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How often an idle stream checks that its client is still authorized.
const REAUTHORIZE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct EventsParams {
    /// Send only events about keys with this prefix.
    #[serde(default)]
    prefix: String,
    /// Start this far in the past, such as `1h`.
    #[serde(default, with = "humantime_serde")]
    #[schemars(with = "Option<String>")]
    since: Duration,
    /// Resume after this event ID. The `Last-Event-ID` header takes precedence.
    after: Option<String>,
}

pub(super) async fn events(
    Shared(state): Shared<Arc<State>>,
    Reader(principal): Reader,
    session: Session,
    Parameters(EventsParams { prefix, since, after }): Parameters<EventsParams>,
    Extension(Closing(closing)): Extension<Closing>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let prefix = visible_start(&principal, &prefix).to_owned();
    // A browser sends this header when it reconnects.
    let read = headers.get("last-event-id").and_then(|id| id.to_str().ok()).map(str::to_owned).or(after);
    let heard = match read {
        Some(id) => state.client.events_after(id.parse().map_err(|error: String| Problem::bad_request(error))?, prefix),
        None => state.client.events(since, prefix),
    };
    let heard = heard.ok_or_else(too_many)?;
    let client = state.client.clone();
    let is_allowed = |principal: &Principal| principal.require_any_access().is_ok();
    stream(state, session, is_allowed, closing, heard, move |principal, heard| match heard {
        EventItem::Event(event) => {
            let json = visible_json(principal, principal.visible_event(&client, &event)?.to_json());
            Some(Event::default().id(format!("{}-{}", event.id, event.node)).data(json))
        }
        EventItem::Missed => Some(missed()),
    })
}

/// Streams the node's anonymized settings, and then its data requests.
pub(super) async fn requests(
    Shared(state): Shared<Arc<State>>,
    _: Monitor,
    session: Session,
    Extension(Closing(closing)): Extension<Closing>,
) -> Result<Response, Problem> {
    let settings = once(ready(Some(serde_json::to_string(&state.client.anonymized_config()))));
    let request_feed = state.request_feed.subscribe().map(|answered| answered.as_ref().map(serde_json::to_string));
    let is_allowed = |principal: &Principal| principal.may(Right::Monitor, ALL);
    stream(state, session, is_allowed, closing, settings.chain(request_feed), |principal, json| match json {
        Some(json) => Some(Event::default().data(visible_json(principal, json.ok()?))),
        None => Some(missed()),
    })
}

fn missed() -> Event {
    Event::default().event("missed").data("events were dropped because the client fell behind")
}

fn too_many() -> Problem {
    Problem::overloaded("this node has too many open event streams; use another node")
}

/// Streams `items` as server-sent events. Each one is authorized with the current rights, and the stream ends as soon as a new
/// request with the same credentials would be denied.
fn stream<T: 'static>(
    state: Arc<State>,
    mut session: Session,
    is_allowed: fn(&Principal) -> bool,
    closing: CancellationToken,
    items: impl Stream<Item = T> + Send + 'static,
    render: impl Fn(&Principal, T) -> Option<Event> + Send + 'static,
) -> Result<Response, Problem> {
    let caller = &session.principal(&state.auth, state.client.unix_ms()).caller;
    let permit = state.watchers.try_acquire(caller).ok_or_else(too_many)?;
    let mut ticks = tokio::time::interval(REAUTHORIZE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let items_or_ticks = tokio_stream::StreamExt::timeout_repeating(items, ticks);
    let events = items_or_ticks.scan(permit, move |_permit, item| {
        if session.is_expired() {
            return ready(None);
        }
        let principal = session.principal(&state.auth, state.client.unix_ms());
        ready(is_allowed(principal).then(|| render(principal, item.ok()?)))
    });
    let events = events.filter_map(ready).map(Ok::<_, Infallible>).take_until(closing.cancelled_owned());
    let mut response = Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL)).into_response();
    // Disables nginx's response buffering.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

pub(super) async fn history(
    Shared(state): Shared<Arc<State>>,
    Reader(principal): Reader,
    VisibleKey(key): VisibleKey,
) -> Result<Response, Problem> {
    let _permit = state.admin_limits.explanations.acquire().await?;
    let mut history = state.client.history(&key).await;
    let search = Search::new(&state.client, &principal, &key);
    history.events = history
        .events
        .iter()
        .filter(|event| event.key.as_ref().is_none_or(|key| search.may_find(key)))
        .filter_map(|event| principal.visible_event(&state.client, event))
        .map(Cow::into_owned)
        .collect();
    Ok(json_response(api::History::from(history)))
}
