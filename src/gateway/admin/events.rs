//! What happens, as streams for those who watch, and the history of one key.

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
use tokio_util::sync::CancellationToken;

use super::extract::{Monitor, Parameters, Reader, VisibleKey, json_response};
use crate::{
    api,
    gateway::{
        auth::principal::Principal,
        problem::Problem,
        state::{Closing, State},
    },
    operations::events::Heard,
};

/// How often a stream without events carries a comment, so that proxies keep it open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a stream lasts where subjects have rights, so that one that has lost its rights gets no more.
const RIGHTS_LAST: Duration = Duration::from_secs(5 * 60);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct EventsParams {
    #[serde(default)]
    prefix: String,
    #[serde(default, with = "humantime_serde")]
    #[schemars(with = "Option<String>")]
    since: Duration,
    after: Option<String>,
}

pub(super) async fn events(
    Shared(state): Shared<Arc<State>>,
    Reader(principal): Reader,
    Parameters(EventsParams { prefix, since, after }): Parameters<EventsParams>,
    Extension(Closing(closing)): Extension<Closing>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    // A browser that connects again names the last event that it has read.
    let read = headers.get("last-event-id").and_then(|id| id.to_str().ok()).map(str::to_owned).or(after);
    let heard = match read {
        Some(id) => state.client.events_after(id.parse().map_err(|error: String| Problem::bad_request(error))?, prefix),
        None => state.client.events(since, prefix),
    };
    let heard = heard.ok_or_else(too_many)?;
    stream(&state, principal, closing, heard, |principal, heard| match heard {
        Heard::Event(event) => principal
            .visible_event(&event)
            .map(|event| Event::default().id(format!("{}-{}", event.id, event.node)).data(event.to_json())),
        Heard::Missed => Some(missed()),
    })
}

/// The settings of this node, and then the requests for data that it answers from now on.
pub(super) async fn requests(
    Shared(state): Shared<Arc<State>>,
    _: Monitor,
    Reader(principal): Reader,
    Extension(Closing(closing)): Extension<Closing>,
) -> Result<Response, Problem> {
    let settings = once(ready(Event::default().json_data(state.client.nameless_settings()).ok()));
    let request_feed = state.request_feed.subscribe().map(|answered| match answered {
        Some(answered) => Event::default().json_data(answered).ok(),
        None => Some(missed()),
    });
    stream(&state, principal, closing, settings.chain(request_feed), |_, event| event)
}

fn missed() -> Event {
    Event::default().event("missed").data("events were lost, because the client was slow")
}

fn too_many() -> Problem {
    Problem::overloaded("too many clients watch this node; try another one")
}

/// A response that lasts: what `tell` makes of each item for this asker.
fn stream<T: 'static>(
    state: &State,
    principal: Principal,
    closing: CancellationToken,
    items: impl Stream<Item = T> + Send + 'static,
    tell: impl Fn(&Principal, T) -> Option<Event> + Send + 'static,
) -> Result<Response, Problem> {
    let permit = state.watchers.try_acquire(&principal.caller).ok_or_else(too_many)?;
    // A subject comes again, and shows its credential again.
    let duration = principal.rights.as_ref().map(|_| RIGHTS_LAST);
    let ends = async move {
        match duration {
            Some(time) => drop(tokio::time::timeout(time, closing.cancelled()).await),
            None => closing.cancelled().await,
        }
    };
    let events = items.filter_map(move |item| {
        let _permit = &permit;
        ready(tell(&principal, item))
    });
    let events = events.map(Ok::<_, Infallible>).take_until(Box::pin(ends));
    let mut response = Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL)).into_response();
    // nginx would collect some kilobytes first.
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
    history.events =
        history.events.iter().filter_map(|event| principal.visible_event(event)).map(Cow::into_owned).collect();
    Ok(json_response(api::History::from(history)))
}
