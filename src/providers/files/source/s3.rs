//! S3's URLs, queries and XML documents. Pure.

use http::Uri;
use object_store::path::Path;
use quick_xml::{Reader, escape::unescape, events::Event};
use url::Url;

/// Query parameters with which a GET returns something other than the current object.
const SELECTORS: &[&str] = &[
    "versionId",
    "partNumber",
    "acl",
    "attributes",
    "legal-hold",
    "retention",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versions",
    "list-type",
];

/// Returns whether `url` names a bucket. Other hosts of the same clouds, such as load balancers, are web servers.
pub(super) fn is_bucket(url: &Url) -> bool {
    let labels: Vec<_> = url.host_str().unwrap_or_default().split('.').collect();
    match (url.scheme(), labels.as_slice()) {
        ("s3" | "s3a", _) => true,
        ("https", [service @ .., "amazonaws", "com"]) => {
            matches!(service, ["s3", _] | ["s3", "dualstack", _] | [_, "s3"] | [_, "s3", _] | [_, "s3", "dualstack", _])
        }
        ("https", [account @ .., "r2", "cloudflarestorage", "com"]) => matches!(account.len(), 1 | 2),
        _ => false,
    }
}

/// Rejects a query that selects a version, a part or a subresource. Signatures and cache busters are ignored.
pub(super) fn check_query(query: &str) -> Result<(), String> {
    let mut pairs = url::form_urlencoded::parse(query.as_bytes());
    match pairs.find_map(|(name, _)| SELECTORS.iter().find(|selector| name.eq_ignore_ascii_case(selector))) {
        Some(name) => Err(format!(
            "only the current version of an S3 object is cached: remove `{name}` from the query, or use the bucket directly"
        )),
        None => Ok(()),
    }
}

/// Returns whether `uri` asks for a listing. The first `skipped` components of its path name the bucket.
pub(super) fn is_listing(uri: &Uri, skipped: usize) -> bool {
    let depth = uri.path().split('/').filter(|name| !name.is_empty()).count();
    let mut parameters = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    parameters.any(|(name, _)| match &*name {
        "list-type" => true,
        // A client may also use a folder at the top as its bucket.
        "delimiter" | "encoding-type" | "max-keys" => depth <= 1,
        "marker" | "prefix" | "uploads" | "versions" => depth <= skipped,
        _ => false,
    })
}

/// Returns the code of an error document.
pub(super) fn error_code(xml: &[u8]) -> Option<String> {
    text_of(xml, "Code")
}

/// Removes folder markers (`dir/`) and invalid paths (`a//b`) from a listing. `object_store` would take the former for objects
/// and fail the whole listing on the latter. Returns `None` if `xml` is not a listing, which would otherwise pass as empty.
pub(super) fn filter_listing(xml: &[u8]) -> Option<Vec<u8>> {
    let xml = xml.strip_prefix("\u{feff}".as_bytes()).unwrap_or(xml);
    let mut reader = Reader::from_reader(xml);
    let mut filtered = Vec::new();
    let mut is_listing = false;
    loop {
        let start = usize::try_from(reader.buffer_position()).ok()?;
        match reader.read_event().ok()? {
            Event::Eof => return is_listing.then_some(filtered),
            Event::Start(tag) if tag.local_name().as_ref() == "Contents" => {
                let key = text_of(reader.read_text(tag.name()).ok()?.as_bytes(), "Key")?;
                if !Path::parse(&key).is_ok_and(|path| path.as_ref() == key) {
                    continue;
                }
            }
            Event::Start(tag) | Event::Empty(tag) => is_listing |= tag.local_name().as_ref().starts_with("List"),
            _ => {}
        }
        filtered.extend_from_slice(xml.get(start..usize::try_from(reader.buffer_position()).ok()?)?);
    }
}

/// Returns the text of the first element called `name`.
fn text_of(xml: &[u8], name: &str) -> Option<String> {
    let mut reader = Reader::from_reader(xml);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if tag.local_name().as_ref() == name => {
                let text = reader.read_text(tag.name()).ok()?;
                return Some(unescape(&text).ok()?.into_owned());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_endpoints_of_s3_and_r2_are_buckets() {
        for (url, expected) in [
            ("s3://bucket/a", true),
            ("https://bucket.s3.amazonaws.com/a", true),
            ("https://bucket.s3.dualstack.eu-west-1.amazonaws.com", true),
            ("https://s3.eu-west-1.amazonaws.com/bucket", true),
            ("https://account.eu.r2.cloudflarestorage.com/bucket", true),
            ("https://account.blob.core.windows.net/container", false),
            ("https://files-1.eu-west-1.elb.amazonaws.com/a", false),
            ("https://id.execute-api.eu-west-1.amazonaws.com/a", false),
            ("https://bucket.s3.notamazonaws.com/a", false),
        ] {
            assert_eq!(is_bucket(&url.parse().unwrap()), expected, "{url}");
        }
    }

    #[test]
    fn a_listing_loses_only_the_entries_that_are_not_files() {
        let listing = |keys: &[&str]| {
            let entries = keys.iter().map(|key| format!("<Contents><Size>0</Size><Key>{key}</Key></Contents>"));
            format!(
                "<?xml version=\"1.0\"?>\n<ListBucketResult> {} <Next>a&amp;b</Next></ListBucketResult>",
                entries.collect::<Vec<_>>().concat()
            )
        };
        let mixed = listing(&["a/", "a/b&amp;c", "a//b", "a/../b", "a/b&#47;", "a/&#13;", "a/z"]);
        assert_eq!(
            String::from_utf8(filter_listing(mixed.as_bytes()).unwrap()).unwrap(),
            listing(&["a/b&amp;c", "a/z"])
        );
        assert_eq!(filter_listing(b"<html>Sign in</html>"), None);
    }
}
