//! Recognizes successful responses that are not the requested file. Pure.
//!
//! Two kinds of sign-in page pass as files: one that is served with 200 and without a redirect, and one with an unusual URL
//! when the requested name has no extension or that of a page.

use std::path::Path;

use headers::{ContentRange, HeaderMapExt};
use http::{HeaderMap, StatusCode, header};
use url::Url;

use super::egress::leads_to_sign_in;

/// File extensions for which HTML is expected.
const PAGE_EXTENSIONS: [&str; 8] = ["html", "htm", "xhtml", "shtml", "php", "asp", "aspx", "jsp"];

/// Returns whether a response has a whole object, which 202, 204 and 206 do not.
pub(crate) fn is_complete(status: StatusCode, headers: &HeaderMap) -> bool {
    let covers_all = |range: ContentRange| {
        range.bytes_range().is_some_and(|(first, last)| first == 0 && last.checked_add(1) == range.bytes_len())
    };
    matches!(status.as_u16(), 200 | 203) && headers.typed_get::<ContentRange>().is_none_or(covers_all)
}

/// Returns whether a server or proxy has replaced the file with a page, usually a sign-in form.
///
/// That is HTML after a redirect or with status 203, for a name with another extension than that of a page. So is HTML after a
/// redirect through a URL with a sign-in word that the requested URL lacks.
pub(super) fn is_substitute_page(requested: &Url, redirects: &[Url], status: StatusCode, headers: &HeaderMap) -> bool {
    let is_indirect = !redirects.is_empty() || status == StatusCode::NON_AUTHORITATIVE_INFORMATION;
    let expects_other_type = !requested.path().ends_with('/')
        && Path::new(requested.path())
            .extension()
            .is_some_and(|extension| !PAGE_EXTENSIONS.iter().any(|page| extension.eq_ignore_ascii_case(page)));
    is_indirect
        && is_html(headers)
        && (expects_other_type || redirects.iter().any(|target| leads_to_sign_in(requested, target)))
}

fn is_html(headers: &HeaderMap) -> bool {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    ["text/html", "application/xhtml+xml"]
        .iter()
        .any(|html| media_type.unwrap_or_default().trim().eq_ignore_ascii_case(html))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unexpected_html_is_a_substitute() {
        let url = |path: &str| Url::parse("https://host/").unwrap().join(path).unwrap();
        for (name, redirects, status, media_type, expected) in [
            ("a.zip", &["/portal"][..], 200, "Text/HTML ; charset=utf-8", true),
            ("a.zip", &[], 203, "application/xhtml+xml", true),
            ("a", &["/realms/x/protocol/openid-connect/auth"], 200, "text/html", true),
            ("a.html", &["https://sso.example/", "/form"], 200, "text/html", true),
            ("oauth2/a", &["/login"], 200, "text/html", true),
            ("oauth2/a", &["/v2/oauth2/a"], 200, "text/html", false),
            ("a.zip", &["/oauth2/a.zip"], 200, "application/zip", false),
            ("a.zip", &[], 200, "text/html", false),
            ("a.HTM", &["/b"], 203, "text/html", false),
            ("v1.2/a", &["/b"], 200, "text/html", false),
        ] {
            let targets: Vec<_> = redirects.iter().copied().map(url).collect();
            let headers = [(header::CONTENT_TYPE, media_type.parse().unwrap())].into_iter().collect();
            assert_eq!(
                is_substitute_page(&url(name), &targets, StatusCode::from_u16(status).unwrap(), &headers),
                expected,
                "{name} {redirects:?}"
            );
        }
    }
}
