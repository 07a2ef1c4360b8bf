//! Read-only endpoints: status, usage, members, pins, keys, locations and metrics.

use std::sync::Arc;

#[cfg(feature = "metrics")]
use axum::response::IntoResponse;
use axum::{Extension, extract::State as Shared, response::Response};
#[cfg(feature = "metrics")]
use http::HeaderMap;
use http::{HeaderValue, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    extract::{Monitor, Parameters, Reader, VisibleKey, json_response},
    redaction::{Search, listed_as, visible_start},
};
#[cfg(feature = "metrics")]
use crate::gateway::metrics::{CONTENT_TYPE, PLAIN_CONTENT_TYPE, as_plain_text};
use crate::{
    api,
    app::inspect::Audience,
    client::{Client, Condition, KeyEntry},
    core::{
        catalog::{KeyPattern, is_pattern},
        registry::HoldingState,
    },
    gateway::{
        auth::{
            principal::{ALL, Principal},
            rules::Right,
        },
        problem::Problem,
        state::State,
    },
    key::Key,
    operations::{self, key_sets},
    provider::{Block, Mount, deny::Rule},
    runtime::denials::rule_for,
};

const KEYS_DEFAULT: usize = 1_000;
const KEYS_MAX: usize = 10_000;
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Deserialize, JsonSchema)]
pub(super) struct StatusParams {
    /// Ask all members about their health, and add `findings`. This takes up to five seconds.
    #[serde(default)]
    check: bool,
}

pub(super) async fn status(
    Shared(state): Shared<Arc<State>>,
    _: Monitor,
    audience: Audience,
    Parameters(StatusParams { check }): Parameters<StatusParams>,
) -> Result<Response, Problem> {
    let _permit = if check { Some(state.admin_limits.explanations.acquire().await?) } else { None };
    let status = api::Status::from(state.client.status().await);
    let findings = if check { Some(api::documents(state.client.check_for(audience).await)) } else { None };
    Ok(json_response(api::Status { findings, ..status }))
}

pub(super) async fn members(Shared(state): Shared<Arc<State>>, _: Monitor) -> Response {
    json_response(api::documents::<_, api::Member>(state.client.member_statuses().await))
}

pub(super) async fn usage(Shared(state): Shared<Arc<State>>, _: Monitor) -> Result<Response, Problem> {
    let _permit = state.admin_limits.usage.acquire().await?;
    Ok(json_response(api::Usage::from(operations::usage::collect(state.client.shared()).await)))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct MirrorsParams {
    /// Add `settings` for clients that reach the cluster at this URL. A configured public URL takes its place.
    url: Option<String>,
}

/// Lists the mirrors in which the caller may read something.
pub(super) async fn mirrors(
    Shared(state): Shared<Arc<State>>,
    Reader(principal): Reader,
    Parameters(MirrorsParams { url }): Parameters<MirrorsParams>,
) -> Response {
    let is_visible = |prefix: &str| !principal.visible_prefixes(prefix).is_empty();
    let mut mirrors = state.mirrors.clone();
    mirrors.retain_mut(|mirror| {
        mirror.replaces.retain(|(_, prefix)| is_visible(prefix));
        let all_keys = if mirror.name.is_empty() { ALL.to_owned() } else { format!("{}/{ALL}", mirror.name) };
        mirror.requires_login = Key::new(&all_keys).is_ok_and(|pattern| principal.is_private(&pattern));
        mirror.name.is_empty() || is_visible(&format!("{}/", mirror.name))
    });
    if let Some(url) = url {
        api::Mirror::add_settings(&mut mirrors, &url);
    }
    json_response(mirrors)
}

pub(super) async fn pins(Shared(state): Shared<Arc<State>>, Reader(principal): Reader) -> Response {
    let mut pins = state.client.pins().await;
    pins.retain(|pin| principal.may_see(pin.key.as_str()));
    json_response(api::documents::<_, api::Pin>(pins))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct KeysParams {
    /// List only keys with this prefix.
    #[serde(default)]
    prefix: String,
    /// Start after this key.
    after: Option<Key>,
    /// The page size. Defaults to 1,000.
    #[schemars(range(min = 1, max = KEYS_MAX))]
    limit: Option<usize>,
    /// List under-replicated keys, with reasons.
    #[serde(default)]
    under_replicated: bool,
    /// List keys in this state, with their holders.
    state: Option<KeyState>,
    /// With `state`: include each key's size.
    #[serde(default)]
    sizes: bool,
}

/// The state to filter keys by.
#[derive(Deserialize, JsonSchema, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum KeyState {
    Failed,
    Fetching,
    Stale,
    Hot,
    Any,
    Deleted,
}

impl From<KeyState> for Condition {
    fn from(wanted: KeyState) -> Self {
        match wanted {
            KeyState::Failed => Self::On(HoldingState::Failed),
            KeyState::Fetching => Self::On(HoldingState::Fetching),
            KeyState::Stale => Self::On(HoldingState::Stale),
            KeyState::Hot => Self::Hot,
            KeyState::Deleted => Self::Deleted,
            KeyState::Any => Self::TopLevel,
        }
    }
}

pub(super) async fn keys(
    Shared(state): Shared<Arc<State>>,
    Reader(principal): Reader,
    Parameters(page): Parameters<KeysParams>,
) -> Result<Response, Problem> {
    let limit = page.limit.unwrap_or(KEYS_DEFAULT);
    if !(1..=KEYS_MAX).contains(&limit) {
        return Err(Problem::bad_request(format!("`limit` must be 1 to {KEYS_MAX}")));
    }
    if page.after.is_some() && (page.under_replicated || page.state.is_some()) {
        return Err(Problem::bad_request(
            "`after` cannot be combined with `state` or `under_replicated`; use `prefix`",
        ));
    }
    if page.state.is_some() || page.under_replicated {
        principal.authorize(Right::Monitor, ALL)?;
    }
    let prefix = visible_start(&principal, &page.prefix);
    if let Some(wanted) = page.state {
        let _permit = state.admin_limits.explanations.acquire().await?;
        let listed = state.client.keys_that_are(wanted.into(), prefix, limit, page.sizes).await;
        return Ok(json_response(api::documents::<_, api::Listed>(listed)));
    }
    if page.under_replicated {
        let _permit = state.admin_limits.explanations.acquire().await?;
        let shortages = state.client.shortages(prefix, limit).await;
        return Ok(json_response(api::documents::<_, api::Shortage>(shortages)));
    }
    let _permit = state.admin_limits.listings.acquire().await?;
    let found = visible_keys(&state, &principal, prefix, page.after, limit).await;
    let next = found.last().filter(|_| found.len() == limit).map(|last| {
        let encoded = |text| utf8_percent_encode(text, IN_QUERY);
        let prefix = encoded(prefix);
        let after = encoded(last.as_str());
        format!("</-/keys?prefix={prefix}&after={after}&limit={limit}>; rel=\"next\"")
    });
    let mut response = json_response(found);
    if let Some(next) = next.and_then(|next| HeaderValue::from_str(&next).ok()) {
        response.headers_mut().insert(header::LINK, next);
    }
    Ok(response)
}

/// Lists up to `limit` keys that the principal may see. Scans only the prefixes that its rules can match.
async fn visible_keys(
    state: &State,
    principal: &Principal,
    prefix: &str,
    after: Option<Key>,
    limit: usize,
) -> Vec<Key> {
    let mut found = Vec::new();
    // The keys that are redacted to the same entry are adjacent. If the previous page ended with that entry, continue
    // from their common prefix, and skip the entry.
    let mut previous = after.clone().map(|after| listed_as(principal, after));
    let after = after.and_then(|after| Key::new(visible_start(principal, after.as_str())).ok());
    for prefix in principal.visible_prefixes(prefix) {
        let mut after = after.clone();
        let mut size = limit;
        while found.len() < limit {
            let page = state.client.keys(&prefix, after, size).await;
            let is_last = page.len() < size;
            // If another page is needed, matches are sparse, so use large pages.
            size = KEYS_MAX;
            after = page.last().cloned();
            for key in page.into_iter().filter(|key| principal.may_see_key(&state.client, key)) {
                let entry = listed_as(principal, key);
                if previous.as_ref() != Some(&entry) {
                    previous = Some(entry.clone());
                    found.push(entry);
                }
            }
            if is_last {
                break;
            }
        }
    }
    found.truncate(limit);
    found
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LocateParams {
    /// Include the reasons for the placement, and each node's report.
    #[serde(default)]
    explain: bool,
}

pub(super) async fn locate(
    Shared(state): Shared<Arc<State>>,
    VisibleKey(key): VisibleKey,
    Extension(principal): Extension<Principal>,
    Parameters(LocateParams { explain }): Parameters<LocateParams>,
) -> Result<Response, Problem> {
    let notes = notes_on(&state.client, &key);
    if explain {
        let _permit = state.admin_limits.explanations.acquire().await?;
        return Ok(json_response(api::Explanation { notes, ..explanation(&state, &key).await }));
    }
    let client = &state.client;
    let has_wildcards = is_pattern(&key);
    let children = if has_wildcards {
        let _permit = state.admin_limits.listings.acquire().await?;
        let found = key_sets::matching(&client.shared().as_ref().into(), &KeyPattern::new(&key)).await;
        let search = Search::new(client, &principal, &key);
        let is_visible = |found: &Key| *found != key && principal.may_see_key(client, found) && search.may_find(found);
        found.into_iter().flatten().filter(is_visible).collect()
    } else {
        client.children(&key).await
    };
    let is_listed =
        |child: &&Key| (has_wildcards || state.transport.mount_of(child).is_some()) && Block::parse(child).is_none();
    let keys = children.iter().filter(is_listed).take(KEYS_DEFAULT).map(|key| with_holders(client, key)).collect();
    let children = api::Children::count(children.iter().map(|child| state.client.nodes_for_key(child)));
    Ok(json_response(api::Location { children, keys, notes, ..state.client.locate(&key).into() }))
}

fn notes_on(client: &Client, key: &Key) -> Vec<String> {
    let shared = client.shared();
    let rules = shared.lookup.policy.denied.load();
    let denial = rule_for(&shared.context, &shared.lookup, &rules, key).map(Rule::explain);
    let holders = shared.lookup.all_with_copy(key);
    let view = shared.lookup.view.load();
    let down = if holders.iter().any(|name| view.is_alive(name)) { Vec::new() } else { holders };
    denial.into_iter().chain(down.iter().map(|name| format!("{name} has a copy, but is down"))).collect()
}

/// Explains `key`. The key of a package may have no copy itself, and then its index or another held key stands in for it.
async fn explanation(state: &State, key: &Key) -> api::Explanation {
    let client = &state.client;
    let Some(Mount(mirror)) = state.transport.mount_of(key) else { return client.explain(key).await.into() };
    let mut held = client.children(key).await;
    held.retain(|child| Block::parse(child).is_none() && !client.holders(child).is_empty());
    let stand_in = held.iter().min_by_key(|child| !mirror.is_mutable(child)).filter(|_| client.holders(key).is_empty());
    let explained = client.explain(stand_in.unwrap_or(key)).await;
    let keys = held.iter().take(KEYS_DEFAULT).map(|key| with_holders(client, key)).collect();
    api::Explanation { keys, ..explained.into() }
}

fn with_holders(client: &Client, key: &Key) -> api::Listed {
    KeyEntry { key: key.clone(), holders: client.holders(key), reason: None, bytes: None }.into()
}

#[cfg(feature = "metrics")]
pub(super) async fn metrics(Shared(state): Shared<Arc<State>>, _: Monitor, headers: HeaderMap) -> Response {
    if let Some(log) = &state.access_log {
        state.metrics.set_log_dropped(log.dropped());
    }
    let text = state.metrics.render(&state.client).await;
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    if accepted.into_iter().any(|value| value.contains("application/openmetrics-text")) {
        return ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response();
    }
    ([(header::CONTENT_TYPE, PLAIN_CONTENT_TYPE)], as_plain_text(&text)).into_response()
}

#[cfg(not(feature = "metrics"))]
pub(super) async fn metrics() -> Problem {
    Problem::not_built("metrics")
}
