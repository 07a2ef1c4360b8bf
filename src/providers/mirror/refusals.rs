//! Tells an origin's absences and refusals from its failures, and remembers them.
//!
//! | response | without a copy | with one |
//! | --- | --- | --- |
//! | 404, 410 | absent | deleted |
//! | a denial of one name, such as a gated model; see `Preset::refusal` | 403 | stale |
//! | another denial without credentials, by a bucket, a hub, a container registry or the origin of `--files` | absent | stale |
//! | a rule of an upstream tier | 403 | 403, unless it is immutable |
//! | a refusal that an upstream tier only relays | passed on | stale |
//! | a denial of the node's credentials | 502 | stale |
//! | any other 400, 401, 403, 405, 406 or 451 | passed on | stale |

use std::time::Duration;

use futures::StreamExt;
use http::{Method, StatusCode, header};
use url::Url;

use super::{config::MirrorKind, engine::Engine, fetch::Fetched, heads};
use crate::{
    key::Key,
    provider::{Body, UpdateError, content, deny::is_from_tier, tier::stated_cause},
    providers::origin::{client::chunks, error::OriginError},
};

/// How much of the text of a refusal is passed on. None is if the request had credentials, a signed query or a token in its path.
const REASON_BYTES_MAX: usize = 1_024;
const REASON_TIMEOUT: Duration = Duration::from_secs(5);
/// A path segment of this length may be a token.
const TOKEN_BYTES_MIN: usize = 16;

impl Engine {
    /// Remembers what `result` says about `key`, and turns a refusal into [`UpdateError::Refused`].
    pub(super) async fn classify(
        &self,
        method: &Method,
        key: &Key,
        result: Result<Fetched, UpdateError>,
    ) -> Result<Fetched, UpdateError> {
        let site = &self.site;
        let http = &self.site.client.http;
        let remember = |status| site.remember(key, Some((status, String::new())));
        match result {
            Ok(fetched) if fetched.response.status().is_client_error() => {
                return Box::pin(self.classify_error(method, key, fetched)).await;
            }
            Ok(Fetched { ref response, .. }) if response.status().is_success() => {
                let is_probe = method == Method::HEAD && self.preset.is_probed(site.resource(key).path);
                if method != Method::HEAD || site.recall_here(key).is_none_or(|known| !heads::is_kept(&known)) {
                    site.remember(key, is_probe.then(|| (StatusCode::OK, String::new())));
                }
            }
            Err(UpdateError::Refused(ref reason)) if is_from_tier(reason) => {
                site.remember(key, Some((StatusCode::FORBIDDEN, reason.clone())))
            }
            Err(UpdateError::NotFound) => remember(StatusCode::NOT_FOUND),
            Err(UpdateError::Denied(_)) if !http.has_credentials(&http.origin) && !self.is_held(key) => {
                remember(StatusCode::NOT_FOUND)
            }
            _ => {}
        }
        result
    }

    async fn classify_error(&self, method: &Method, key: &Key, mut fetched: Fetched) -> Result<Fetched, UpdateError> {
        let site = &self.site;
        let http = &self.site.client.http;
        let Fetched { url, response } = &mut fetched;
        let status = response.status();
        let has_credentials = http.has_credentials(url);
        let error = OriginError::from_response(url, status, response.headers());
        if (error == OriginError::NotFound || matches!(error, OriginError::Denied(_)) && !self.is_held(key))
            && let Some((status, reason)) = self.preset.refusal(response, has_credentials)
        {
            site.remember(key, Some((status, reason)));
            let is_absent = status == StatusCode::NOT_FOUND;
            return Err(if is_absent { UpdateError::NotFound } else { UpdateError::Refused(error.to_string()) });
        }
        let is_relayed = stated_cause(response.headers()).is_some_and(|cause| cause.is_relayed);
        let is_absent = match &error {
            OriginError::NotFound => true,
            // A GET follows a refused HEAD, and has a body.
            _ if method == Method::HEAD && self.kind != MirrorKind::Hf && content::parse_link(key).is_none()
                || self.is_held(key) =>
            {
                return Ok(fetched);
            }
            OriginError::Denied(_) if is_relayed => false,
            OriginError::Denied(_) if http.has_credentials(&http.origin) => return Ok(fetched),
            OriginError::Denied(reason) if has_credentials => {
                return Err(UpdateError::Unavailable(format!(
                    "the download host rejected the node's credentials: {reason}"
                )));
            }
            OriginError::Denied(_) => false,
            _ if matches!(status.as_u16(), 400 | 405 | 406) => false,
            _ => return Ok(fetched),
        };
        // Of all clients, only go shows the reason for an absence.
        let has_reason = !is_absent || self.kind == MirrorKind::Go;
        let mut reason = if has_reason { start_of(std::mem::take(response.body_mut())).await } else { String::new() };
        let hides_absences = site.prefix.is_empty()
            || matches!(self.kind, MirrorKind::Hf | MirrorKind::Oci)
            || reason.contains("<Code>AccessDenied</Code>");
        if hides_absences && !is_relayed && matches!(error, OriginError::Denied(_)) {
            site.remember(key, Some((StatusCode::NOT_FOUND, String::new())));
            return Ok(fetched);
        }
        let is_signed = url.query().is_some() && url.query() != site.resource(key).query().as_deref();
        let may_quote = if is_relayed {
            // The upstream tier has applied the same rule, and repeats a reason as plain text.
            response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"))
        } else {
            !(has_credentials || is_signed || self.kind == MirrorKind::Oci || may_reveal_path(&http.origin, &reason))
        };
        if !may_quote {
            reason.clear();
        }
        site.remember(key, Some((status, reason)));
        if is_absent { Ok(fetched) } else { Err(UpdateError::Refused(error.to_string())) }
    }

    fn is_held(&self, key: &Key) -> bool {
        self.site.cluster().is_some_and(|cluster| cluster.is_held(key))
    }
}

/// Returns whether the origin's path looks as if it has a token, or `text` quotes a part of it.
fn may_reveal_path(origin: &Url, text: &str) -> bool {
    let is_quoted = |segment: &str| !segment.is_empty() && text.contains(&format!("/{segment}"));
    origin.path().split('/').any(|segment| segment == "t" || segment.len() >= TOKEN_BYTES_MIN || is_quoted(segment))
}

/// Reads the start of a body as text, without the control characters that a terminal would obey.
async fn start_of(body: Body) -> String {
    let mut chunks = Box::pin(chunks(body).take_until(tokio::time::sleep(REASON_TIMEOUT)));
    let mut bytes = Vec::new();
    while bytes.len() < REASON_BYTES_MAX
        && let Some(Ok(chunk)) = chunks.next().await
    {
        bytes.extend(chunk.iter().take(REASON_BYTES_MAX - bytes.len()));
    }
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    text.trim().chars().filter(|letter| !letter.is_control() || *letter == '\n').collect()
}
