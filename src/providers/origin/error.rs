//! Classifies the errors of origins, for git, Git LFS, GitHub Apps, web servers and S3 alike. Pure.
//!
//! | class | response |
//! | --- | --- |
//! | not found | 404, 410 |
//! | rate limited | 429; 403 or 503 with `Retry-After` or an exhausted quota; S3's `SlowDown` |
//! | denied | 401, 451, any other 403; S3's codes for invalid credentials |
//! | unavailable | any other status, or no response |
//!
//! Only "not found" means that the origin has deleted a key. Messages reach anonymous clients, so they name the host and the
//! status but never quote a response body. An upstream tier states a reason that its own clients get too.
//!
//! **An error has one of four classes:** not found, denied, rate limited or unavailable. Only the first is a deletion.
//! Forges also return 404 when a token loses access, so nothing is dropped if most keys vanish together.

use std::{
    error::Error,
    time::{Duration, SystemTime},
};

use headers::{Date, Header, HeaderMapExt};
use http::{HeaderMap, Response, StatusCode, header};
use url::{Position, Url};

use super::proxy::Proxy;
use crate::{
    provider::{
        UpdateError,
        tier::{relayed_limit, stated_cause},
    },
    providers::credentials::scrub,
};

const TRANSPORT_ERROR: &str = "request to ";
/// The backoff after an exhausted quota whose end is unknown. For a bare 429, the node chooses a short one.
const DEFAULT_BACKOFF: Duration = Duration::from_secs(60);
/// A quota's reset header counts seconds from now or, from this value on, from the Unix epoch.
const EPOCH_SECONDS_MIN: u64 = 1_000_000_000;

/// Why an origin did not return what was requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OriginError {
    #[error("not found at the origin")]
    NotFound,
    #[error("{0}")]
    Denied(String),
    #[error("{reason}")]
    RateLimited { reason: String, after: Duration },
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Loop(String),
}

impl OriginError {
    /// Classifies a response that the caller cannot use.
    pub(crate) fn from_response(url: &Url, status: StatusCode, headers: &HeaderMap) -> Self {
        // Each tier of a loop adds the same explanation.
        let Some(cause) = stated_cause(headers).filter(|_| status != StatusCode::LOOP_DETECTED) else {
            return Self::classify(responded(url, status), status, headers);
        };
        match Self::classify(format!("{}: {}", responded(url, status), cause.reason), status, headers) {
            Self::RateLimited { reason, after } if cause.is_relayed => {
                Self::RateLimited { reason: relayed_limit(&reason), after }
            }
            error => error,
        }
    }

    /// Classifies an S3 response, whose error code may contradict its status. Unknown codes are not quoted.
    #[cfg(feature = "files")]
    pub(crate) fn from_s3_response(url: &Url, status: StatusCode, headers: &HeaderMap, code: &str) -> Self {
        /// S3 limits requests per second, so it recovers sooner than an hourly quota.
        const THROTTLE_BACKOFF: Duration = Duration::from_secs(10);
        let reason = format!("{} ({code})", responded(url, status));
        match code {
            "SlowDown" | "SlowDownRead" | "RequestLimitExceeded" | "Throttling" | "ThrottlingException" => {
                Self::RateLimited { reason, after: retry_after(headers).unwrap_or(THROTTLE_BACKOFF) }
            }
            "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired" | "InvalidIdentityToken" => Self::Denied(reason),
            "AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch" => Self::classify(reason, status, headers),
            // A wrong bucket, region or clock, or an archived object. None of them is a deletion.
            "NoSuchBucket"
            | "PermanentRedirect"
            | "AuthorizationHeaderMalformed"
            | "RequestTimeTooSkewed"
            | "InvalidObjectState" => Self::Unavailable(reason),
            _ => Self::from_response(url, status, headers),
        }
    }

    fn classify(reason: String, status: StatusCode, headers: &HeaderMap) -> Self {
        match (backoff(status, headers), status.as_u16()) {
            (Some(after), _) => Self::RateLimited { reason, after },
            (None, 404 | 410) => Self::NotFound,
            (None, 401 | 403 | 451) => Self::Denied(reason),
            (None, 508) => Self::Loop(reason),
            (None, _) => Self::Unavailable(reason),
        }
    }
}

impl From<OriginError> for UpdateError {
    fn from(error: OriginError) -> Self {
        match error {
            OriginError::Loop(reason) => Self::Loop(reason),
            OriginError::NotFound => Self::NotFound,
            OriginError::Denied(reason) => Self::Denied(reason),
            OriginError::RateLimited { reason, after } => Self::Later { reason, after },
            OriginError::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

pub(crate) fn parse_url(text: &str) -> Result<Url, UpdateError> {
    Url::parse(text).map_err(|error| UpdateError::Failed(format!("invalid origin URL: {error}")))
}

/// Turns an error status into an error.
pub(crate) fn successful<B>((url, response): (Url, Response<B>)) -> Result<Response<B>, OriginError> {
    let status = response.status();
    if status.is_success() { Ok(response) } else { Err(OriginError::from_response(&url, status, response.headers())) }
}

/// Returns whether other credentials might get another response.
pub(crate) fn is_denial<B>(response: &Response<B>) -> bool {
    matches!(response.status().as_u16(), 401 | 403) && backoff(response.status(), response.headers()).is_none()
}

/// The facts that decide what a denial means.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Access {
    pub(crate) sent_credentials: bool,
    pub(crate) holds_copy: bool,
}

impl Access {
    /// Returns whether the node has reason to expect access, so that a denial is a credentials problem.
    pub(crate) fn is_expected(self) -> bool {
        self.sent_credentials || self.holds_copy
    }

    /// Turns a denial into "not found" unless access is expected. Forges and buckets deny anonymous requests for names that do
    /// not exist, so otherwise each typo would be reported as a credentials problem.
    pub(crate) fn resolve(self, error: UpdateError) -> UpdateError {
        match error {
            UpdateError::Denied(_) if !self.is_expected() => UpdateError::NotFound,
            error => error,
        }
    }
}

/// Describes a request without a complete response by its host and root cause.
pub(crate) fn transport_error(url: &Url, error: &(dyn Error + 'static)) -> String {
    let cause = scrub(&causes(error).last().unwrap_or(error).to_string());
    let hint = if cause.contains("UnknownIssuer") { "; to trust a private CA, set --origin-ca" } else { "" };
    let proxy = Proxy::of(url).and_then(|proxy| proxy.url().ok());
    let route = proxy.map(|proxy| format!(" through the proxy {}", host(&proxy))).unwrap_or_default();
    let step = if causes(error).any(|cause| cause.to_string().starts_with("dns error")) { "DNS: " } else { "" };
    format!("{TRANSPORT_ERROR}{}{route} failed: {step}{cause}{hint}", host(url))
}

/// Returns whether another HTTP client might not have this failure. It takes a message, because that is all that `Tools` reports.
#[cfg(feature = "git")]
pub(crate) fn may_depend_on_client(message: &str) -> bool {
    let is_network =
        ["refused", "timed out", "deadline", "unreachable", "No route"].iter().any(|it| message.contains(it));
    let is_transport = message.starts_with(TRANSPORT_ERROR) && (!is_network || message.contains(" the proxy "));
    is_transport || message.ends_with(&StatusCode::PROXY_AUTHENTICATION_REQUIRED.to_string())
}

/// Returns whether a request that got this status may succeed if it is repeated.
pub(crate) fn may_pass(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 421 | 500 | 502..=504 | 520..=530)
}

/// Returns whether any node would get this status again.
#[cfg(feature = "files")]
pub(crate) fn is_permanent(status: StatusCode) -> bool {
    matches!(status.as_u16(), 204 | 205 | 411 | 413..=415 | 417 | 422 | 431 | 501 | 505)
}

/// Iterates over `error` and its sources.
pub(crate) fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Returns the host and port of `url`, for messages.
pub(crate) fn host(url: &Url) -> &str {
    &url[Position::BeforeHost..Position::AfterPort]
}

fn responded(url: &Url, status: StatusCode) -> String {
    format!("{} responded with {status}", host(url))
}

/// Returns how long to wait, if the response is a rate limit.
pub(super) fn backoff(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    let stated = || retry_after(headers).or_else(|| rate_limit(headers)).or_else(|| quota_reset(headers));
    match status {
        StatusCode::TOO_MANY_REQUESTS => Some(stated().unwrap_or_default()),
        StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE => stated(),
        _ => None,
    }
}

/// Parses `Retry-After` (RFC 9110, section 10.2.3).
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    number(headers, "retry-after").map(Duration::from_secs).or_else(|| {
        let at = Date::decode(&mut headers.get_all(header::RETRY_AFTER).iter()).ok()?;
        Some(until(at.into(), headers))
    })
}

/// Returns the time until all exhausted quotas of a `RateLimit` header reset, as in `"api";r=0;t=200`.
fn rate_limit(headers: &HeaderMap) -> Option<Duration> {
    let values = headers.get_all("ratelimit").iter().filter_map(|value| value.to_str().ok());
    let reset = |quota: &str| {
        let parameter = |name| quota.split(';').find_map(|it| it.trim().strip_prefix(name)?.parse::<u64>().ok());
        parameter("t=").filter(|_| parameter("r=") == Some(0))
    };
    values.flat_map(|value| value.split(',')).filter_map(reset).max().map(Duration::from_secs)
}

/// Returns the time until an exhausted quota resets, from the headers of GitHub or GitLab.
fn quota_reset(headers: &HeaderMap) -> Option<Duration> {
    let names = [("x-ratelimit-remaining", "x-ratelimit-reset"), ("ratelimit-remaining", "ratelimit-reset")];
    let (_, reset) = names.into_iter().find(|(remaining, _)| number(headers, remaining) == Some(0))?;
    let wait = number(headers, reset).and_then(|seconds| match Duration::from_secs(seconds) {
        delay if seconds < EPOCH_SECONDS_MIN => Some(delay),
        since_epoch => Some(until(SystemTime::UNIX_EPOCH.checked_add(since_epoch)?, headers)),
    });
    Some(wait.unwrap_or(DEFAULT_BACKOFF))
}

/// Returns the time until `at` by the origin's own clock, so that clock skew does not matter.
fn until(at: SystemTime, headers: &HeaderMap) -> Duration {
    headers.typed_get::<Date>().map_or(DEFAULT_BACKOFF, |now| at.duration_since(now.into()).unwrap_or_default())
}

fn number(headers: &HeaderMap, name: &str) -> Option<u64> {
    let text = headers.get(name)?.to_str().ok()?.trim();
    (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: (&str, &str) = ("date", "Thu, 01 Jan 2026 00:00:00 GMT");
    const EXHAUSTED: (&str, &str) = ("x-ratelimit-remaining", "0");

    fn classify(status: u16, headers: &[(&str, &str)]) -> OriginError {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        let url = "https://user:secret@host:81/path?signature".parse().unwrap();
        OriginError::from_response(&url, status.try_into().unwrap(), &headers)
    }

    #[test]
    fn a_rate_limit_lasts_as_long_as_the_origin_says() {
        for (status, headers, seconds) in [
            (429, &[][..], 0),
            (403, &[("retry-after", "30")], 30),
            (503, &[("retry-after", "0")], 0),
            (429, &[("retry-after", "99999999999999999999999")], u64::MAX),
            (503, &[("retry-after", "Thu, 01 Jan 2026 00:01:30 GMT"), NOW], 90),
            (503, &[("retry-after", "Wed, 31 Dec 2025 00:00:00 GMT"), NOW], 0),
            (403, &[("retry-after", "Thu, 01 Jan 2026 00:01:30 GMT")], 60),
            (403, &[EXHAUSTED, ("x-ratelimit-reset", "1767225720"), NOW], 120),
            (403, &[EXHAUSTED, ("x-ratelimit-reset", "99999999999999999999"), NOW], 60),
            (403, &[EXHAUSTED], 60),
            (429, &[("ratelimit-remaining", "0"), ("ratelimit-reset", "7")], 7),
        ] {
            let error = classify(status, headers);
            assert!(
                matches!(error, OriginError::RateLimited { after, .. } if after.as_secs() == seconds),
                "{headers:?}"
            );
        }
    }

    #[test]
    fn only_a_marked_response_can_explain_an_error_or_relay_a_limit() {
        let stated =
            [("retry-after", "9"), ("x-datad-reason", "a%0Ab"), ("x-datad-tier", "1"), ("x-datad-relayed", "1")];
        let plain = "host:81 responded with 503 Service Unavailable";
        let explained = format!("{plain}: ab");
        assert_eq!(classify(503, &stated[..2]).to_string(), plain);
        assert_eq!(classify(503, &stated[..3]).to_string(), explained);
        assert_eq!(classify(503, &stated).to_string(), relayed_limit(&explained));
    }

    #[test]
    fn only_404_and_410_mean_not_found() {
        for status in 100..600 {
            let is_not_found = classify(status, &[EXHAUSTED]) == OriginError::NotFound;
            assert_eq!(is_not_found, [404, 410].contains(&status), "{status}");
        }
        let denied = classify(403, &[("x-ratelimit-remaining", "9"), ("x-ratelimit-reset", "9"), ("retry-after", "x")]);
        assert_eq!(denied, OriginError::Denied("host:81 responded with 403 Forbidden".to_owned()));
        assert!(matches!(classify(503, &[]), OriginError::Unavailable(_)));
    }

    #[test]
    fn a_denial_means_not_found_only_without_credentials_and_without_a_copy() {
        let resolve =
            |sent_credentials, holds_copy| Access { sent_credentials, holds_copy }.resolve(classify(401, &[]).into());
        assert!(matches!(resolve(false, false), UpdateError::NotFound));
        assert!(matches!(resolve(true, false), UpdateError::Denied(_)));
        assert!(matches!(resolve(false, true), UpdateError::Denied(_)));
    }
}
