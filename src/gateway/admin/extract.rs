//! Extractors that authorize a request and parse its parts. They run in the order of a handler's parameters. Put
//! authorization first, so that an unauthorized client learns nothing from other errors.

use std::sync::Arc;

use axum::{
    Json,
    extract::{FromRequestParts, Path, Query},
    response::{IntoResponse, Response},
};
use http::{Uri, header, request::Parts};
use percent_encoding::percent_decode_str;
use serde::{Serialize, de::DeserializeOwned};

use super::redaction::path_if_redacted;
use crate::{
    app::inspect::Audience,
    core::catalog::is_pattern,
    gateway::{
        auth::{
            access::Peer,
            authenticator::Session,
            principal::{ALL, Principal},
            rules::Right,
        },
        problem::Problem,
        state::State,
    },
    key::{Key, KeyError, NodeName},
};

/// Requires the operator.
pub(super) struct Operator;

impl<S: Send + Sync> FromRequestParts<S> for Operator {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        principal(parts).require_operator().map(|()| Self)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Audience {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Ok(if principal(parts).is_admin() { Self::Admin } else { Self::Monitor })
    }
}

/// Requires the `monitor` right.
pub(super) struct Monitor;

impl<S: Send + Sync> FromRequestParts<S> for Monitor {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        principal(parts).authorize(Right::Monitor, ALL).map(|()| Self)
    }
}

/// Requires the `drain` right.
pub(super) struct Drainer;

impl<S: Send + Sync> FromRequestParts<S> for Drainer {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        principal(parts).authorize(Right::Drain, ALL).map(|()| Self)
    }
}

/// Requires a known subject, unless anyone may monitor.
pub(super) struct Authenticated;

impl<S: Send + Sync> FromRequestParts<S> for Authenticated {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        principal(parts).require_login().map(|()| Self)
    }
}

/// Admits a client whose results the handler filters by its rights.
pub(super) struct Reader(pub(super) Principal);

impl<S: Send + Sync> FromRequestParts<S> for Reader {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let principal = principal(parts);
        principal.require_any_access().map(|()| Self(principal.clone()))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Session {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let peer: &Peer = parts.extensions.get().expect("the service adds the peer to each request");
        Ok(Self::new(peer.clone(), parts.headers.clone()))
    }
}

fn principal(parts: &Parts) -> &Principal {
    parts.extensions.get().expect("the service adds the principal to each request")
}

/// The parsed query string.
pub(super) struct Parameters<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Parameters<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match Query::from_request_parts(parts, state).await {
            Ok(Query(parameters)) => Ok(Self(parameters)),
            Err(error) => Err(Problem::bad_request(error.body_text())),
        }
    }
}

/// The member name in the path.
pub(super) struct MemberName(pub(super) NodeName);

impl<S: Send + Sync> FromRequestParts<S> for MemberName {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        let Path(name) = path.map_err(|error| Problem::bad_request(error.body_text()))?;
        NodeName::new(name).map(Self).map_err(|error| Problem::bad_request(error.to_string()))
    }
}

/// The key or pattern in the path, which the client must be allowed to see. The provider normalizes a key as in a
/// data request: `org/repo.git` becomes `org/repo`.
pub(super) struct VisibleKey(pub(super) Key);

impl FromRequestParts<Arc<State>> for VisibleKey {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<State>) -> Result<Self, Problem> {
        let key = key_or_pattern(state, &parts.uri).map(path_if_redacted);
        let parent = key.as_ref().ok().map(|key| state.client.read_as(key));
        principal(parts).authorize_metadata(parent.as_ref().map_or(ALL, Key::as_str))?;
        key.map(Self)
    }
}

/// The key in the path. Requires the `update` right.
pub(super) struct ToUpdate(pub(super) Key);

impl FromRequestParts<Arc<State>> for ToUpdate {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<State>) -> Result<Self, Problem> {
        allowed(key_or_pattern(state, &parts.uri), |key| principal(parts).authorize(Right::Update, key)).map(Self)
    }
}

/// The normalized key or the literal pattern in the path. With `url-query`, the key that a data URL belongs to.
/// Requires the `pin` right.
pub(super) struct ToPin(pub(super) Key);

impl FromRequestParts<Arc<State>> for ToPin {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<State>) -> Result<Self, Problem> {
        let mut parameters = url::form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let key = match parameters.find(|(name, _)| name == "url-query") {
            Some((_, query)) => key_of_url(state, after_operation(&parts.uri), &query),
            None => key_or_pattern(state, &parts.uri),
        };
        allowed(key, |key| principal(parts).authorize(Right::Pin, key)).map(Self)
    }
}

/// Like [`ToPin`], but an existing pin with exactly this spelling takes precedence.
pub(super) struct ToUnpin(pub(super) Key);

impl FromRequestParts<Arc<State>> for ToUnpin {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<State>) -> Result<Self, Problem> {
        let literal_key = literal_key(&parts.uri).map_err(Problem::from);
        let literal_key = allowed(literal_key, |key| principal(parts).authorize(Right::Pin, key));
        match literal_key {
            Ok(literal_key) if state.client.has_pin(&literal_key) => Ok(Self(literal_key)),
            _ => {
                allowed(key_or_pattern(state, &parts.uri), |key| principal(parts).authorize(Right::Pin, key)).map(Self)
            }
        }
    }
}

/// The patterns that a typed deny rule stands for; at least one. Requires the `deny` right for each.
pub(super) struct ToDeny(pub(super) Vec<Key>);

impl FromRequestParts<Arc<State>> for ToDeny {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<State>) -> Result<Self, Problem> {
        let is_removal = parts.method == http::Method::DELETE;
        let client = &state.client;
        let typed = match Key::new(percent_decode_str(after_operation(&parts.uri)).decode_utf8_lossy()) {
            Ok(typed) if is_removal && client.has_deny_rule(&typed) => Ok(typed),
            Ok(typed) if is_pattern(&typed) || state.transport.mount_of(&typed).is_some() => Ok(typed),
            _ => provider_key(state, &parts.uri),
        };
        let principal = principal(parts);
        let typed = typed.or_else(|problem| principal.authorize_deny(ALL).and(Err(problem)))?;
        // This check comes before the search for held keys.
        let first = client.normalize_rule(&typed).map_or_else(|_| typed.clone(), |mut it| it.remove(0));
        principal.authorize_deny(first.as_str())?;
        let mut patterns =
            if is_removal { client.rules_to_remove(&typed)? } else { client.rules_to_add(&typed).await? };
        patterns.retain(|pattern| principal.may_deny(pattern.as_str()));
        if patterns.is_empty() {
            patterns.push(first);
        }
        Ok(Self(patterns))
    }
}

/// Authorizes a parsed key. A parse error is shown only to a client with the right on all keys.
fn allowed(key: Result<Key, Problem>, authorize: impl Fn(&str) -> Result<(), Problem>) -> Result<Key, Problem> {
    authorize(key.as_ref().map_or(ALL, Key::as_str))?;
    key
}

/// The key or pattern to forget. The handler must check for the [`Operator`] first.
pub(super) struct ToForget(pub(super) Key);

impl FromRequestParts<Arc<State>> for ToForget {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<State>) -> Result<Self, Problem> {
        key_or_pattern(state, &parts.uri).map(Self)
    }
}

fn key_or_pattern(state: &State, uri: &Uri) -> Result<Key, Problem> {
    match literal_key(uri) {
        Ok(pattern) if is_pattern(&pattern) => Ok(pattern),
        _ => provider_key(state, uri),
    }
}

fn provider_key(state: &State, uri: &Uri) -> Result<Key, Problem> {
    Ok(state.transport.key_of(&format!("/{}", after_operation(uri)))?)
}

fn key_of_url(state: &State, path: &str, query: &str) -> Result<Key, Problem> {
    let url = if query.is_empty() { format!("/{path}") } else { format!("/{path}?{query}") };
    let url = Uri::try_from(url).map_err(|error| Problem::bad_request(format!("invalid `url-query`: {error}")))?;
    Ok(state.client.read_as(&state.transport.key_of_request(&url)?))
}

/// Returns the key in the path without normalizing it.
fn literal_key(uri: &Uri) -> Result<Key, KeyError> {
    Key::from_path(after_operation(uri))
}

/// Returns the raw path after `/-/OPERATION/`, with all its slashes.
fn after_operation(uri: &Uri) -> &str {
    uri.path().splitn(4, '/').nth(3).unwrap_or_default()
}

/// Builds an uncacheable JSON response.
pub(super) fn json_response(content: impl Serialize) -> Response {
    ([(header::CACHE_CONTROL, "no-store")], Json(content)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_what_follows_the_operation_with_all_its_slashes() {
        for (path, key) in [("/-/pins/a/b", "a/b"), ("/-/pins/a//b", "a//b"), ("/-/pins/%2A", "%2A"), ("/-/pins", "")] {
            assert_eq!(after_operation(&Uri::from_static(path)), key);
        }
    }
}
