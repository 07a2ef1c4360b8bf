//! Error responses: problem details (RFC 9457), with `Retry-After` if a retry may help.

use std::time::Duration;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{HeaderValue, StatusCode, header};

use crate::{
    api,
    client::DrainError,
    core::{catalog::IntentError, membership::RemoveError},
    key::{Key, KeyError},
    operations::drain::Drained,
    provider::{
        MountError, REVOKED, VALIDATION,
        tier::{FailureCause, mark},
    },
    route_error::{Attempt, RouteError},
    util::plural::counted,
};

/// An error response. Boxed to keep `Result`s small.
#[derive(Debug)]
pub(crate) struct Problem(Box<Contents>);

#[derive(Debug)]
struct Contents {
    status: StatusCode,
    document: api::Problem,
    retry_after: Option<Duration>,
    headers: Vec<(header::HeaderName, &'static str)>,
    /// See [`FailureCause::is_relayed`].
    is_relayed: bool,
    is_for_tier: bool,
}

impl Problem {
    /// Creates a problem whose type URI ends in `name`.
    pub(crate) fn new(status: StatusCode, name: &str, title: &'static str, detail: impl Into<String>) -> Self {
        let document = api::Problem {
            kind: format!("urn:datad-gossip:problem:{name}"),
            title: title.into(),
            status: status.as_u16(),
            detail: detail.into(),
            key: None,
            attempts: None,
        };
        Self(Box::new(Contents {
            status,
            document,
            retry_after: None,
            headers: Vec::new(),
            is_relayed: false,
            is_for_tier: false,
        }))
    }

    pub(crate) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-request", "Bad request", detail)
    }

    /// Reports a data request whose URL has no key.
    pub(crate) fn bad_target(error: KeyError) -> Self {
        match error {
            KeyError::TooLong { .. } => Self::new(StatusCode::URI_TOO_LONG, "no-key", "Invalid key", error.to_string()),
            error => error.into(),
        }
    }

    pub(crate) fn too_large(detail: String) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Request too large", detail)
    }

    pub(crate) fn unknown_operation(path: &str) -> Self {
        let detail = format!("there is no endpoint {path}; /-/openapi.json lists the admin API");
        Self::new(StatusCode::NOT_FOUND, "unknown-operation", "No such endpoint", detail)
    }

    /// Reports an endpoint that this build lacks.
    #[cfg(not(feature = "metrics"))]
    pub(crate) fn not_built(feature: &str) -> Self {
        let detail = format!("this program was built without the feature `{feature}` of datad-gossip");
        Self::new(StatusCode::NOT_FOUND, "unknown-operation", "No such endpoint", detail)
    }

    pub(crate) fn method(allowed: &'static str) -> Self {
        let detail = format!("this endpoint accepts {allowed}");
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "method", "Method not allowed", detail)
            .with_header(header::ALLOW, allowed)
    }

    pub(crate) fn overloaded(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", "Temporarily unavailable", detail)
            .with_retry_after(Duration::from_secs(1))
    }

    /// Reports a per-client limit that applies for the time `after`.
    pub(crate) fn too_many(detail: impl Into<String>, after: Duration) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "too-many", "Too many requests", detail).with_retry_after(after)
    }

    pub(crate) fn not_ready(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "The node is not ready", detail)
            .with_retry_after(Duration::from_secs(1))
    }

    /// Reports a drain that cannot finish, because the node has the last replica of some keys.
    pub(crate) fn last_holder(drained: &Drained) -> Self {
        let keys: Vec<&str> = drained.keys.iter().take(3).map(Key::as_str).collect();
        let more = drained.remaining.saturating_sub(keys.len() as u64);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let unchecked =
            counted(drained.unchecked, "key has", "keys have") + " a replica on another node that is not checked yet";
        let only_here = format!("no other live node has {}{more}", keys.join(", "));
        let reason = match (drained.remaining, drained.unchecked) {
            (0, 0) => "it has not finished scanning its disk. Retry".to_owned(),
            (0, _) => format!("{unchecked}. Retry"),
            (_, 0) => format!("{only_here}. Retry, or force it to leave"),
            _ => format!("{only_here}; {unchecked}. Retry"),
        };
        let title = if drained.remaining > 0 {
            "The node is the last holder of some keys"
        } else {
            "The drain has not finished"
        };
        Self::new(StatusCode::CONFLICT, "last-holder", title, format!("{} is still draining: {reason}", drained.node))
    }

    pub(crate) fn detail(&self) -> &str {
        &self.0.document.detail
    }

    pub(crate) fn with_retry_after(mut self, after: Duration) -> Self {
        self.0.retry_after = Some(after);
        self
    }

    pub(crate) fn with_header(mut self, name: header::HeaderName, value: &'static str) -> Self {
        self.0.headers.push((name, value));
        self
    }

    /// Removes the `Bearer` challenge, which container clients take for the offer of a token service.
    pub(crate) fn with_basic_challenge_only(mut self) -> Self {
        self.0.headers.retain(|(_, value)| *value != "Bearer");
        self
    }

    /// Repeats the detail in the headers, where a lower tier finds it also after a HEAD request.
    pub(crate) fn for_tier(mut self) -> Self {
        self.0.is_for_tier = true;
        self
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.0.status
    }

    fn about(mut self, key: &Key) -> Self {
        self.0.document.key = Some(key.clone());
        self
    }

    fn after(mut self, attempts: &[Attempt]) -> Self {
        self.0.document.attempts = Some(attempts.iter().map(api::Attempt::from).collect());
        self
    }
}

impl From<KeyError> for Problem {
    fn from(error: KeyError) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "no-key", "Invalid key", error.to_string())
    }
}

impl From<MountError> for Problem {
    fn from(error: MountError) -> Self {
        match error {
            MountError::Key(error) => Self::bad_target(error),
            MountError::Route(error) => error.into(),
            MountError::Quota(wait) => Self::too_many(error.to_string(), wait),
        }
    }
}

impl From<RouteError> for Problem {
    fn from(error: RouteError) -> Self {
        let status = error.status();
        let FailureCause { reason: detail, is_relayed } = FailureCause::of(&error);
        let mut problem = match &error {
            RouteError::NotFound { key } => {
                Self::new(status, "not-found", "The origin has no such key", detail).about(key)
            }
            RouteError::Deleted { key } => {
                Self::new(status, "deleted", "The origin has deleted the key", detail).about(key)
            }
            RouteError::Lacking { key, .. } => {
                Self::new(status, "lacking", "The origin has no such version", detail).about(key)
            }
            RouteError::Forbidden { key, .. } => {
                Self::new(status, "forbidden", "Fetching this key is not allowed", detail).about(key)
            }
            RouteError::Failed { key, attempts, retry_after } if status == StatusCode::SERVICE_UNAVAILABLE => {
                Self::overloaded(detail).about(key).after(attempts).with_retry_after(*retry_after)
            }
            RouteError::Failed { key, attempts, retry_after } => {
                Self::new(status, "no-answer", "The key is unavailable", detail)
                    .about(key)
                    .after(attempts)
                    .with_retry_after(*retry_after)
            }
            RouteError::Pending { key, .. } => {
                Self::new(status, "still-fetching", "The key is still being fetched", detail)
                    .about(key)
                    .with_retry_after(Duration::from_secs(1))
            }
            RouteError::Denied { key, .. } => Self::new(status, "denied", "The key is denied", detail).about(key),
            RouteError::Offline { key } => Self::new(status, "offline", "The cache is offline", detail).about(key),
            RouteError::Revoked { key } => Self::new(status, "revoked", "The origin denies the key", detail)
                .about(key)
                .with_header(VALIDATION, REVOKED),
            RouteError::Request(_) => Self::bad_request(detail),
        };
        problem.0.is_relayed = is_relayed;
        problem
    }
}

impl From<IntentError> for Problem {
    fn from(error: IntentError) -> Self {
        let detail = error.to_string();
        match error {
            IntentError::Refused { key, .. } => {
                Self::new(StatusCode::FORBIDDEN, "forbidden", "Fetching this key is not allowed", detail).about(&key)
            }
            IntentError::Replicas(_) | IntentError::Pattern(_) | IntentError::Rule(_) => Self::bad_request(detail),
            IntentError::Full { .. } | IntentError::Disk(_) => {
                Self::new(StatusCode::INSUFFICIENT_STORAGE, "not-recorded", "The change could not be stored", detail)
            }
            IntentError::NobodyReached | IntentError::Stopping => Self::not_ready(detail),
        }
    }
}

impl From<DrainError> for Problem {
    fn from(error: DrainError) -> Self {
        let detail = error.to_string();
        match error {
            DrainError::NotAlive(_) => Self::new(StatusCode::NOT_FOUND, "no-member", "No such live member", detail),
            DrainError::Unreachable { .. } => {
                Self::new(StatusCode::BAD_GATEWAY, "no-answer", "The node is unreachable", detail)
                    .with_retry_after(Duration::from_secs(1))
            }
        }
    }
}

impl From<RemoveError> for Problem {
    fn from(error: RemoveError) -> Self {
        let detail = error.to_string();
        match error {
            RemoveError::Unknown(_) => Self::new(StatusCode::NOT_FOUND, "no-member", "No such member", detail),
            RemoveError::Alive(_) => Self::new(StatusCode::CONFLICT, "alive", "The member is alive", detail),
            RemoveError::InEtcd(_) | RemoveError::Observer(_) => {
                Self::new(StatusCode::CONFLICT, "not-here", "The member cannot be removed here", detail)
            }
            RemoveError::Stopping => Self::not_ready(detail),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Contents { status, document, retry_after, headers: own, is_relayed, is_for_tier } = *self.0;
        let body = serde_json::to_vec(&document).expect("a problem is plain data");
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        // Errors are transient, so caches must not store them.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(after) = retry_after {
            headers.insert(header::RETRY_AFTER, whole_seconds(after).into());
        }
        if is_for_tier {
            mark(headers, Some(&FailureCause { reason: document.detail, is_relayed }));
        }
        for (name, value) in own {
            headers.append(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// Rounds up, to at least one second.
fn whole_seconds(duration: Duration) -> u64 {
    (duration.as_secs() + u64::from(duration.subsec_nanos() > 0)).max(1)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::key::NodeName;
    use crate::route_error::AttemptError;

    fn key() -> Key {
        Key::new("a/b").unwrap()
    }

    async fn document(response: Response) -> serde_json::Value {
        serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap()
    }

    #[test]
    fn every_error_has_the_status_by_which_the_client_knows_what_to_do() {
        let failed = RouteError::Failed { key: key(), attempts: Vec::new(), retry_after: Duration::from_millis(1_500) };
        let node = NodeName::new("n1").unwrap();
        let error = AttemptError::Later { reason: "the origin says so".into(), after: Duration::ZERO };
        let later = RouteError::Failed {
            key: key(),
            attempts: vec![Attempt::new(node, error)],
            retry_after: Duration::from_secs(30),
        };
        let cases: [(Problem, u16, Option<&str>); 9] = [
            (later.into(), 503, Some("30")),
            (KeyError::Empty.into(), 400, None),
            (RouteError::NotFound { key: key() }.into(), 404, None),
            (RouteError::Deleted { key: key() }.into(), 410, None),
            (RouteError::Lacking { key: key(), wanted: "c0ffee".to_owned() }.into(), 404, None),
            (RouteError::Forbidden { key: key(), reason: "rule".into() }.into(), 403, None),
            (failed.into(), 502, Some("2")),
            (RouteError::Pending { key: key(), waited: Duration::from_secs(3) }.into(), 504, Some("1")),
            (RouteError::Request("broke off".into()).into(), 400, None),
        ];
        for (error, status, retry_after) in cases {
            let text = format!("{error:?}");
            let response = error.into_response();
            assert_eq!(response.status(), status, "{text}");
            let found = response.headers().get(header::RETRY_AFTER).map(|value| value.to_str().unwrap());
            assert_eq!(found, retry_after, "{text}");
            assert_eq!(response.headers()[header::CONTENT_TYPE], "application/problem+json");
        }
    }

    #[tokio::test]
    async fn the_problem_of_a_failed_request_has_the_key_and_the_error_of_each_node() {
        let attempt = Attempt::new(NodeName::new("n1").unwrap(), AttemptError::Timeout);
        let error = RouteError::Failed { key: key(), attempts: vec![attempt], retry_after: Duration::ZERO };
        let document = document(Problem::from(error).into_response()).await;
        assert_eq!(document["type"], "urn:datad-gossip:problem:no-answer");
        assert_eq!((&document["status"], &document["key"]), (&502.into(), &"a/b".into()));
        assert_eq!(document["attempts"], serde_json::json!([{ "node": "n1", "error": "timed out" }]));
        assert!(document["detail"].as_str().unwrap().contains("n1"));
    }
}
