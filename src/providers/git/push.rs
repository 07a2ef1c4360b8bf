//! Redirects pushes, LFS uploads and LFS locks to the origin, so that a client needs only `url.NODE.insteadOf`. Pure.
//!
//! The node never relays a write, so its own credentials play no part: the client authenticates at the origin. git sends
//! `http.extraHeader` to wherever it is redirected, so a request with a token of this cluster is refused instead.

use http::{Response, StatusCode, header, request::Parts};

use super::{
    config::PushPolicy,
    lfs,
    origin::template::{Remote, Scheme, url_encoded},
    path::{self, GitRequest},
};
use crate::{
    key::Key,
    provider::{Body, UpdateError, empty},
    providers::parts::plain,
};

/// A request that only the origin can handle.
pub(super) struct Write<'a> {
    kind: GitRequest,
    key: &'a Key,
    request: &'a Parts,
}

impl<'a> Write<'a> {
    /// Returns `None` if the request only reads.
    pub(super) fn parse(key: &'a Key, request: &'a Parts, body: &[u8]) -> Option<Self> {
        let kind = path::classify(&request.method, request.uri.path(), request.uri.query());
        let is_write =
            matches!(kind, GitRequest::Push | GitRequest::Locks) || (kind == GitRequest::Batch && lfs::is_upload(body));
        is_write.then_some(Self { kind, key, request })
    }

    /// Builds the redirect or the refusal. `remote` is the origin, or the rule that excludes the repository.
    pub(super) fn respond(
        &self,
        remote: Result<Remote, UpdateError>,
        policy: PushPolicy,
        has_cluster_token: bool,
    ) -> Response<Body> {
        let remote = match remote {
            Ok(remote) => remote,
            Err(error) => return self.error(StatusCode::FORBIDDEN, &error.to_string()),
        };
        let reason = match policy {
            PushPolicy::Refuse => "it does not redirect them",
            PushPolicy::Redirect if !remote.scheme.is_http() => "it can redirect them only to an HTTP(S) origin",
            PushPolicy::Redirect if has_cluster_token => {
                "a redirect could send your token for the mirror to the origin"
            }
            PushPolicy::Redirect => return self.redirect(&remote),
        };
        // With 501, git-lfs concludes that there is no locking API and continues without it.
        let status = if self.kind == GitRequest::Locks { StatusCode::NOT_IMPLEMENTED } else { StatusCode::FORBIDDEN };
        let advice = self.advice(&remote);
        self.error(status, &format!("This mirror accepts no pushes, LFS uploads or LFS locks, and {reason}.\n{advice}"))
    }

    fn redirect(&self, remote: &Remote) -> Response<Body> {
        let uri = &self.request.uri;
        let repository = remote.url.trim_end_matches('/');
        let location = match (path::lfs_endpoint(uri.path()), uri.query()) {
            (Some(endpoint), Some(query)) => format!("{}?{query}", path::lfs_url(repository, endpoint)),
            (Some(endpoint), None) => path::lfs_url(repository, endpoint),
            _ if uri.path().ends_with("/git-receive-pack") => format!("{repository}/git-receive-pack"),
            _ => format!("{repository}/info/refs?service=git-receive-pack"),
        };
        Response::builder()
            .status(StatusCode::TEMPORARY_REDIRECT)
            .header(header::LOCATION, location.as_bytes())
            .header(header::CACHE_CONTROL, "no-store")
            .body(empty())
            .unwrap_or_else(|_| self.error(StatusCode::BAD_REQUEST, "the request path is not a valid redirect target"))
    }

    /// git matches `pushInsteadOf` against the configured URL, which is the node's or, with `insteadOf`, the origin's.
    fn advice(&self, remote: &Remote) -> String {
        let name = format!("/{}", url_encoded(self.key));
        let (origin, path) = match remote.scheme {
            // A path on the node's disk is of no use to a client.
            Scheme::File => ("ORIGIN_URL/", "/"),
            _ => without_common_suffix(remote.url.trim_end_matches('/').trim_end_matches(".git"), &name),
        };
        let node = path::node_url(self.request).unwrap_or_else(|| "NODE_URL".to_owned());
        let command = format!("git config --global --add url.{origin}.pushInsteadOf");
        format!(
            "To push to the origin directly, run:\n  {command} {node}{path}\nIf you reach the mirror through insteadOf, run:\n  {command} {origin}"
        )
    }

    fn error(&self, status: StatusCode, text: &str) -> Response<Body> {
        if self.kind == GitRequest::Push { plain(status, format!("{text}\n")) } else { lfs::refusal(status, text) }
    }
}

/// Removes the trailing path components that `url` and `path` share, so that one rule covers all repositories of the origin.
fn without_common_suffix<'t>(url: &'t str, path: &'t str) -> (&'t str, &'t str) {
    let url_path = url.match_indices('/').nth(2).map_or("", |(at, _)| &url[at..]);
    let common = path.match_indices('/').map(|(at, _)| &path[at..]).find(|suffix| url_path.ends_with(suffix));
    let length = common.map_or(0, |suffix| suffix.len() - 1);
    (&url[..url.len() - length], &path[..path.len() - length])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_rule_covers_one_origin() {
        for (url, path, expected) in [
            ("https://host/git/org/repo", "/org/repo", ("https://host/git/", "/")),
            ("https://host/org/repo", "/host/org/repo", ("https://host/", "/host/")),
            ("ssh://git@host:22/repo", "/corp/repo", ("ssh://git@host:22/", "/corp/")),
            ("https://host/x-repo", "/repo", ("https://host/x-repo", "/repo")),
        ] {
            assert_eq!(without_common_suffix(url, path), expected);
        }
    }
}
