//! Chooses the OCI mirror for a request below `/v2/`, where container clients expect every registry. Pure.

use http::Uri;

use super::site::Site;
use crate::{key::KeyError, providers::origin::error::host};

pub(super) struct Registries(Vec<Registry>);

struct Registry {
    name: String,
    host: String,
}

impl Registries {
    pub(super) fn new<'s>(sites: impl Iterator<Item = &'s Site>) -> Self {
        let registry =
            |site: &Site| Registry { name: site.name().to_owned(), host: host(&site.client.http.origin).to_owned() };
        Self(sites.map(registry).collect())
    }

    /// Maps `/v2/...` to `/NAME/v2/...`. The mirror is the one that `?ns=` or the first component names, or else the default.
    pub(super) fn alias(&self, uri: &Uri) -> Option<Result<Uri, KeyError>> {
        let path = if uri.path() == "/v2" { "" } else { uri.path().strip_prefix("/v2/")? };
        let first = self.0.first()?;
        // A repository and two more components must follow a mirror's name.
        let named = path.split_once('/').filter(|(_, rest)| rest.matches('/').count() >= 2);
        let named = named.and_then(|(name, rest)| Some((self.0.iter().find(|mirror| mirror.name == name)?, rest)));
        let chosen = match namespace(uri) {
            Some(namespace) => self.0.iter().find(|mirror| mirror.serves(&namespace)).map(|mirror| (mirror, path)),
            None => named.or_else(|| {
                let default = self.0.iter().find(|mirror| mirror.name == "oci");
                Some((default.or((self.0.len() == 1 || path.is_empty()).then_some(first))?, path))
            }),
        };
        let target = chosen.and_then(|(mirror, path)| {
            format!("/{}/v2/{path}?{}", mirror.name, uri.query().unwrap_or_default()).parse().ok()
        });
        let hint = "no mirror for this registry: `ns` or the image's first component must name an oci mirror";
        Some(target.ok_or_else(|| KeyError::Refused(hint.to_owned())))
    }
}

impl Registry {
    fn serves(&self, namespace: &str) -> bool {
        // Docker Hub's API host differs from its namespace by this label.
        namespace == self.name || namespace == self.host.trim_start_matches("registry-1.")
    }
}

/// Returns the registry for which containerd uses this mirror.
pub(super) fn namespace(uri: &Uri) -> Option<String> {
    let mut parameters = url::form_urlencoded::parse(uri.query()?.as_bytes());
    parameters.find(|(name, _)| name == "ns").map(|(_, value)| value.to_ascii_lowercase())
}
