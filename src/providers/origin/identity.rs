//! Names an origin's URL without revealing it, because its path may contain a token. Pure.

use url::{Position, Url};

/// Returns a short hash of the URL, without its credentials, query and final slash.
pub(crate) fn fingerprint(url: &Url) -> String {
    let location = url[Position::BeforeHost..Position::AfterPath].trim_end_matches('/');
    format!("{:08x}", crc32fast::hash(format!("{}://{location}", url.scheme()).as_bytes()))
}

/// Returns the scheme, the host and the fingerprint.
pub(crate) fn describe(url: &Url) -> String {
    format!("{}://{} (URL hash {})", url.scheme(), &url[Position::BeforeHost..Position::AfterPort], fingerprint(url))
}
