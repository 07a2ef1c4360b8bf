//! The line of one request in the access log. It has no query and no header that may carry a secret.

use std::{
    borrow::Cow,
    net::IpAddr,
    sync::OnceLock,
    time::{Duration, SystemTime},
};

use http::{HeaderValue, Method, Request, Response, Uri, header};
use serde::Serialize;
use tokio::time::Instant;

use super::file::AccessLog;
use crate::provider::KeyFacts;
use crate::{
    gateway::auth::{access::Peer, principal::Identity},
    key::Key,
    provider::{CacheOutcome, Mount, RequestPlan, ServedBy},
};

/// What nginx logs for a client that leaves before its response.
const CLIENT_CLOSED: u16 = 499;

/// A request in progress. Its line is written on drop, so aborted downloads are logged too.
pub(crate) struct LogLine {
    log: AccessLog,
    unix_ms: u64,
    started: Instant,
    identity: Identity,
    address: Option<IpAddr>,
    method: Method,
    uri: Uri,
    user_agent: Option<HeaderValue>,
    forwarded_for: Option<HeaderValue>,
    key: OnceLock<(Key, Option<Mount>)>,
    status: u16,
    outcome: Option<CacheOutcome>,
    resolved: Option<HeaderValue>,
    pub(crate) bytes: u64,
}

#[derive(Serialize)]
struct Fields<'a> {
    time: &'a str,
    subject: Option<&'a str>,
    address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    forwarded_for: Option<Cow<'a, str>>,
    method: &'a str,
    path: &'a str,
    package: Option<&'a str>,
    version: Option<&'a str>,
    kind: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resolved: Option<Cow<'a, str>>,
    status: u16,
    bytes: u64,
    duration_ms: f64,
    cache: Option<&'a str>,
    user_agent: Option<Cow<'a, str>>,
}

impl LogLine {
    pub(crate) fn begin<B>(
        log: &AccessLog,
        unix_ms: u64,
        peer: &Peer,
        identity: &Identity,
        request: &Request<B>,
    ) -> Box<Self> {
        Box::new(Self {
            log: log.clone(),
            unix_ms,
            started: Instant::now(),
            identity: identity.clone(),
            address: if let Peer::Tcp { from, .. } = peer { Some(from.ip().to_canonical()) } else { None },
            method: request.method().clone(),
            uri: request.uri().clone(),
            user_agent: request.headers().get(header::USER_AGENT).cloned(),
            forwarded_for: request.headers().get(const { header::HeaderName::from_static("x-forwarded-for") }).cloned(),
            key: OnceLock::new(),
            status: CLIENT_CLOSED,
            outcome: None,
            resolved: None,
            bytes: 0,
        })
    }

    pub(crate) fn set_key(&self, plan: &RequestPlan<'_>) {
        let key = if plan.mount.is_some() { &plan.key } else { &plan.acl_key };
        let _ = self.key.set((key.clone(), plan.mount.cloned()));
    }

    pub(crate) fn set_response<B>(&mut self, response: &Response<B>) {
        self.status = response.status().into();
        self.outcome = response.extensions().get::<ServedBy>().map(|served| served.outcome);
        let target = response
            .headers()
            .iter()
            .find(|(name, _)| matches!(name.as_str(), "docker-content-digest" | "x-repo-commit"));
        self.resolved = target.map(|(_, value)| value.clone());
    }
}

impl Drop for LogLine {
    fn drop(&mut self) {
        let about = self.key.get().map(|(key, mount)| match mount {
            Some(mount) => mount.0.describe(key),
            None => KeyFacts { is_metadata: self.uri.path().ends_with("/info/refs"), ..KeyFacts::of_file(key) },
        });
        let fields = Fields {
            time: &humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + Duration::from_millis(self.unix_ms))
                .to_string(),
            subject: match &self.identity {
                Identity::Subject(subject) => Some(&subject.name),
                Identity::Operator => Some("the operator"),
                Identity::Anonymous | Identity::Unknown => None,
            },
            address: self.address,
            forwarded_for: self.forwarded_for.as_ref().map(text),
            method: self.method.as_str(),
            path: self.uri.path(),
            package: about.as_ref().map(|it| &*it.package),
            version: about.as_ref().and_then(|it| it.version.as_deref()),
            kind: about.as_ref().map(|it| if it.is_metadata { "metadata" } else { "artifact" }),
            resolved: self.resolved.as_ref().map(text),
            status: self.status,
            bytes: self.bytes,
            duration_ms: self.started.elapsed().as_micros() as f64 / 1e3,
            cache: self.outcome.map(|outcome| match outcome {
                CacheOutcome::Hit | CacheOutcome::Shared => "hit",
                CacheOutcome::Stale => "stale",
                CacheOutcome::Miss => "miss",
                CacheOutcome::NotStored | CacheOutcome::Bypass => "bypass",
            }),
            user_agent: self.user_agent.as_ref().map(text),
        };
        let mut line = Vec::with_capacity(512);
        serde_json::to_writer(&mut line, &fields).expect("strings and numbers are valid JSON");
        line.push(b'\n');
        self.log.push(&line);
    }
}

fn text(value: &HeaderValue) -> Cow<'_, str> {
    String::from_utf8_lossy(value.as_bytes())
}
