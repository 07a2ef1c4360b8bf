//! How an upstream tier marks its responses, and explains its errors. Pure.

use http::{HeaderMap, HeaderValue, StatusCode};

use crate::{
    provider::{
        deny::{decode_header, encode_header},
        header_names::{REASON, RELAYED, TIER},
        redaction::redact,
    },
    route_error::{AttemptError, FailureKind, RouteError},
};

const YES: HeaderValue = HeaderValue::from_static("1");
/// Keeps the header within the buffers of proxies.
const REASON_LETTERS_MAX: usize = 600;
/// Begins the reason of a rate limit that an upstream tier only relays. The public error type has no other place for that.
const RELAYED_LIMIT: &str = "the upstream cache cannot get it now: ";

/// A response extension: why the response is an error.
#[derive(Debug, Clone)]
pub(crate) struct FailureCause {
    pub(crate) reason: String,
    /// Whether it concerns only the requested key. Otherwise it may be about the client's token, or its rate.
    pub(crate) is_relayed: bool,
}

impl FailureCause {
    pub(crate) fn of(error: &RouteError) -> Self {
        let is_relayed = match error {
            RouteError::NotFound { .. } | RouteError::Forbidden { .. } | RouteError::Revoked { .. } => true,
            RouteError::Failed { attempts, .. } => {
                error.status() == StatusCode::SERVICE_UNAVAILABLE
                    && error.kind() == FailureKind::Other
                    && attempts.iter().all(|attempt| matches!(attempt.error, AttemptError::Later { .. }))
            }
            _ => false,
        };
        Self { reason: error.to_string(), is_relayed }
    }
}

/// Marks a response to a lower tier.
pub(crate) fn mark(response: &mut HeaderMap, cause: Option<&FailureCause>) {
    response.insert(TIER, YES);
    let Some(cause) = cause else { return };
    let reason = String::from_iter(cause.reason.chars().take(REASON_LETTERS_MAX));
    response.insert(REASON, encode_header(&reason).parse().expect("it is encoded"));
    if cause.is_relayed {
        response.insert(RELAYED, YES);
    }
}

pub(crate) fn is_marked(response: &HeaderMap) -> bool {
    response.contains_key(TIER)
}

/// Returns the cause that an upstream tier has stated for an error.
pub(crate) fn stated_cause(response: &HeaderMap) -> Option<FailureCause> {
    let reason = response.get(REASON).filter(|_| is_marked(response))?.to_str().ok()?;
    // The reason names a key, and other clients get it as their error too if it pauses the whole origin.
    let reason = redact(&decode_header(reason)).into_owned();
    Some(FailureCause { reason, is_relayed: response.contains_key(RELAYED) })
}

/// Words a rate limit so that [`is_relayed_limit`] recognizes it.
pub(crate) fn relayed_limit(reason: &str) -> String {
    format!("{RELAYED_LIMIT}{reason}")
}

/// Returns whether the rate limit with this reason leaves other keys available at the upstream tier.
pub(crate) fn is_relayed_limit(reason: &str) -> bool {
    reason.starts_with(RELAYED_LIMIT)
}
