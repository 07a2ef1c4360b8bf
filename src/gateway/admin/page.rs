//! The status page, and redirects for mistyped paths.

use std::sync::LazyLock;

use axum::{
    extract::NestedPath,
    response::{IntoResponse, Response},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderValue, Method, Request, StatusCode, header};
use sha2::{Digest, Sha256};

use crate::{key::Key, util::header::header_value};

/// A self-contained page. Its script loads the data from the admin API.
const PAGE: &str = include_str!("page.html");

/// The content security policy allows only the page's own styles and script, so a key or message cannot inject code.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let [style, script] = ["style", "script"].map(|element| hash(element, PAGE));
    let policy = format!(
        "default-src 'none'; style-src {style}; script-src {script}; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'"
    );
    HeaderValue::from_str(&policy).expect("it is ASCII")
});

/// Returns the hash source for the only `element` in `page` (CSP 3, section 2.3.1).
fn hash(element: &str, page: &str) -> String {
    let begin = format!("<{element}>");
    let end = format!("</{element}>");
    let content =
        page.split_once(&begin).and_then(|(_, rest)| rest.split_once(&end)).map_or("", |(content, _)| content);
    format!("'sha256-{}'", BASE64_STANDARD.encode(Sha256::digest(content)))
}

/// Serves `/-/`.
pub(crate) async fn status_page() -> Response {
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        (header::CONTENT_SECURITY_POLICY, POLICY.clone()),
    ];
    (headers, PAGE).into_response()
}

/// Redirects a GET or HEAD of the root to the status page, and of a path with a trailing slash to the path without it.
pub(crate) fn redirect<B>(request: &Request<B>) -> Option<Response> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    let uri = request.uri();
    let path = uri.path();
    let bare = path.trim_end_matches('/');
    let to = match bare {
        "" | "/-" if path != "/-/" => "/-/".to_owned(),
        // A key has no empty components, so this cannot redirect to another host.
        _ if bare.len() < path.len() && (bare.starts_with("/-/") || Key::from_path(bare).is_ok()) => {
            uri.query().map_or_else(|| bare.to_owned(), |query| format!("{bare}?{query}"))
        }
        _ => return None,
    };
    // An application's router has removed the path below which it serves the gateway.
    let prefix = request.extensions().get::<NestedPath>().map_or("", |nested| nested.as_str().trim_end_matches('/'));
    let to = format!("{prefix}{to}");
    let location = header_value(&to).ok()?;
    let headers = [(header::LOCATION, location), (header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    Some((StatusCode::TEMPORARY_REDIRECT, headers, format!("see {to}\n")).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leads_to(method: Method, uri: &str) -> Option<String> {
        let response = redirect(&Request::builder().method(method).uri(uri).body(()).unwrap())?;
        assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT);
        Some(response.headers()[header::LOCATION].to_str().unwrap().to_owned())
    }

    #[test]
    fn a_path_that_is_almost_right_redirects_to_the_right_one() {
        for (from, to) in [
            ("/", "/-/"),
            ("/-", "/-/"),
            ("/docs/", "/docs"),
            ("/docs/a%20b/?x=1", "/docs/a%20b?x=1"),
            ("/-/status/", "/-/status"),
        ] {
            assert_eq!(leads_to(Method::GET, from).as_deref(), Some(to), "{from}");
        }
    }

    #[test]
    fn no_redirect_leads_to_another_host_in_a_circle_or_for_a_change() {
        for path in ["//evil.example/", "/a//b/", "/../x/", "/docs", "/-/", "/-x/"] {
            assert_eq!(leads_to(Method::GET, path), None, "{path}");
        }
        assert_eq!(leads_to(Method::POST, "/docs/"), None);
    }
}
