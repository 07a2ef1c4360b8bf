//! Packages that the origin redirects to another name. The name is stored with each object, so that later rules apply too.

use http::HeaderMap;
use url::Url;

use super::{engine::Engine, escape, exchange::Exchange, fetch::Fetched, site::base_name};
use crate::{
    key::Key,
    provider::{
        MountError,
        deny::{decode_header, encode_header},
        header_names::MOVED_TO,
    },
    providers::origin::client::Visited,
};

impl Engine {
    /// Stores the last other package that the request for `path` was redirected to.
    pub(super) fn record_move(&self, path: &str, fetched: &mut Fetched) {
        let Some(own) = self.preset.package(path) else { return };
        let package_of = |url: &Url| {
            let root = self.site.url("");
            let below = url.path().strip_prefix(root.path()).filter(|_| url.host() == root.host())?;
            let path = self.preset.resolve(&escape::from_url(below).ok()?)?;
            self.preset.package(&path).filter(|package| *package != own).map(encode_header)
        };
        let visited = fetched.response.extensions().get().into_iter().flat_map(|Visited(urls)| urls);
        match visited.rev().find_map(package_of) {
            Some(package) => fetched.store(MOVED_TO.as_str(), package),
            // An upstream tier has followed the redirect.
            None => fetched.keep(MOVED_TO.as_str()),
        }
    }
}

impl Exchange<'_> {
    /// Fails if a rule denies `key` in the package that these headers name.
    pub(super) fn check_moved(&self, key: &Key, headers: &HeaderMap) -> Result<(), MountError> {
        let Some(package) = headers.get(MOVED_TO).and_then(|name| name.to_str().ok()) else { return Ok(()) };
        let rest = &base_name(key)[self.policy.owner(key).as_str().len()..];
        Ok(self.policy.check_denied(&self.site.key(&(decode_header(package) + rest))?)?)
    }
}
