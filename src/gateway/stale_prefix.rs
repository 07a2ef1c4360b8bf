//! The prefix by which a git client accepts stale listings.
//!
//! It is part of the URL because every client can set that, while libgit2 sends no `http.extraHeader`. It is removed before anything
//! else reads the path, so keys, rights and logs are the same with it.

use http::{Request, Uri, request::Parts};

use crate::provider::{
    STALE_PREFIX,
    header_names::{ACCEPTS_STALE, AS_TIER, BY_PREFIX},
    tier::LowerTier,
};

/// A request extension: its path had the prefix.
#[derive(Debug, Clone, Copy)]
struct Prefixed;

/// Removes the prefix, and returns whether there was one. A request with the prefix is a data request, not one for the admin API.
pub(super) fn strip<B>(request: &mut Request<B>) -> bool {
    let Some(uri) = without_prefix(request.uri()) else { return false };
    *request.uri_mut() = uri;
    request.extensions_mut().insert(Prefixed);
    true
}

fn without_prefix(uri: &Uri) -> Option<Uri> {
    let rest = uri.path_and_query()?.as_str().strip_prefix(STALE_PREFIX).filter(|rest| rest.starts_with('/'))?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(rest.parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// Tells the provider, on whichever node, if the client accepts a stale listing.
pub(super) fn mark(request: &mut Parts) {
    if request.extensions.get::<Prefixed>().is_some() {
        request.headers.insert(ACCEPTS_STALE, BY_PREFIX);
    } else if LowerTier::of(request).is_some() {
        request.headers.insert(ACCEPTS_STALE, AS_TIER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_prefix_is_removed() {
        for (uri, expected) in [
            ("/-/stale/a/info/refs?service=x", Some("/a/info/refs?service=x")),
            ("https://host:81/-/stale/a", Some("https://host:81/a")),
            ("/-/stale", None),
            ("/-/stalemate/a", None),
            ("/a/-/stale/b", None),
        ] {
            assert_eq!(without_prefix(&uri.parse().unwrap()).map(|uri| uri.to_string()).as_deref(), expected);
        }
    }
}
