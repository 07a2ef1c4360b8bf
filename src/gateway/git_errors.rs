//! Rewrites an error response so that git prints its reason.
//!
//! Of a failed `GET info/refs`, git prints the body if that is plain text. Of a failed `POST git-upload-pack` it prints only the
//! status, so that becomes a 200 with an error packet (gitprotocol-pack(5), `error-line`).
//!
//! libgit2 and dulwich show a status but no error packet, so only git itself gets one. A lower tier gets the status, because it would
//! take an error packet for the origin's refusal. The gateway has counted and logged the response before it is rewritten.

use axum::body::{Body, to_bytes};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};

use crate::{api, provider::tier::LowerTier, syntax::printable::printable};

const PROBLEM: HeaderValue = HeaderValue::from_static("application/problem+json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const RESULT: HeaderValue = HeaderValue::from_static("application/x-git-upload-pack-result");
/// The limit for the body of an error.
const BODY_BYTES_MAX: usize = 64 << 10;
/// Well below the limit of a packet.
const REASON_CHARS_MAX: usize = 2_000;

/// A request of a user's git.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GitRequest {
    Discovery,
    Command,
}

impl GitRequest {
    pub(super) fn of<B>(request: &Request<B>) -> Option<Self> {
        let version = request.headers().get(header::USER_AGENT)?.to_str().ok()?.strip_prefix("git/")?;
        if LowerTier::parse(request.headers()).is_some() {
            return None;
        }
        match *request.method() {
            Method::GET if request.uri().path().ends_with("/info/refs") => Some(Self::Discovery),
            Method::POST if request.uri().path().ends_with("/git-upload-pack") && is_release(version) => {
                Some(Self::Command)
            }
            _ => None,
        }
    }

    /// Returns `response` in a form whose reason git prints.
    pub(super) async fn explain(self, response: Response<Body>) -> Response<Body> {
        let status = response.status();
        let is_problem = response.headers().get(header::CONTENT_TYPE) == Some(&PROBLEM);
        let is_rewritten = match self {
            Self::Discovery => is_problem,
            // Git sends credentials after a 401, and can be set to retry a 429.
            Self::Command => {
                status.as_u16() >= 400 && ![StatusCode::UNAUTHORIZED, StatusCode::TOO_MANY_REQUESTS].contains(&status)
            }
        };
        if !is_rewritten {
            return response;
        }
        let (mut head, body) = response.into_parts();
        let reason = reason_in(&to_bytes(body, BODY_BYTES_MAX).await.unwrap_or_default());
        head.headers.remove(header::CONTENT_LENGTH);
        if self == Self::Discovery {
            head.headers.insert(header::CONTENT_TYPE, TEXT);
            return Response::from_parts(head, format!("{reason}\n").into());
        }
        let line = format!("ERR {reason} (HTTP {})\n", status.as_u16());
        let mut response = Response::new(Body::from(format!("{:04x}{line}", line.len() + 4)));
        head.headers.insert(header::CONTENT_TYPE, RESULT);
        head.headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        *response.headers_mut() = head.headers;
        response
    }
}

/// Returns whether a version begins with three numbers, as those of git do. libgit2 sends `git/2.0 (...)`, and dulwich `git/dulwich/...`.
fn is_release(version: &str) -> bool {
    let numbers = version.split(|character: char| !character.is_ascii_digit() && character != '.').next();
    numbers.unwrap_or_default().split('.').filter(|number| !number.is_empty()).count() >= 3
}

/// Returns the detail of a problem document, or else the text itself.
fn reason_in(body: &[u8]) -> String {
    let text = match serde_json::from_slice::<api::Problem>(body) {
        Ok(problem) => problem.detail,
        Err(_) => String::from_utf8_lossy(body).into_owned(),
    };
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    printable(&String::from_iter(line.chars().take(REASON_CHARS_MAX)))
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;
    use crate::gateway::problem::Problem;

    async fn explained(request: GitRequest, problem: Problem) -> (u16, String) {
        let (head, body) = request.explain(problem.into_response()).await.into_parts();
        (head.status.as_u16(), String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap())
    }

    #[tokio::test]
    async fn only_a_command_loses_its_status() {
        assert_eq!(explained(GitRequest::Discovery, Problem::overloaded("busy")).await, (503, "busy\n".to_owned()));
        let packet = "0018ERR busy (HTTP 503)\n".to_owned();
        assert_eq!(explained(GitRequest::Command, Problem::overloaded("busy")).await, (200, packet));
        let limited = Problem::too_many("slow down", std::time::Duration::ZERO);
        assert_eq!(explained(GitRequest::Command, limited).await.0, 429);
    }

    #[test]
    fn lower_tiers_and_other_clients_get_the_response_as_it_is() {
        let kind = |agent, chain| {
            let request = Request::post("/a/git-upload-pack").header("user-agent", agent).header("cdn-loop", chain);
            GitRequest::of(&request.body(()).unwrap())
        };
        assert_eq!(kind("git/2.39.5", "other-cdn"), Some(GitRequest::Command));
        assert_eq!(kind("git/2.39.5", "datad-gossip; id=1"), None);
        for agent in ["git/2.45.1.windows.1", "git/2.39.5 (Apple Git-154)", "git/2.51.0-Linux"] {
            assert_eq!(kind(agent, "other-cdn"), Some(GitRequest::Command), "{agent}");
        }
        for agent in ["curl/8", "git/2.0 (libgit2 1.9.1)", "git/dulwich/1.2.22"] {
            assert_eq!(kind(agent, "other-cdn"), None, "{agent}");
        }
    }
}
