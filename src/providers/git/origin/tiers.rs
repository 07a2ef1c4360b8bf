//! The git origins that may be upstream tiers. A host that comes from a key is untrusted, so it sets no rules.

use std::sync::Arc;

use url::Url;

use super::{client::OriginClient, template::Remote};
use crate::{
    provider::{
        KeyOrigins, UpdateError, async_trait,
        deny::inherited::UpstreamRules,
        tier::{HostKind, HttpOrigin},
    },
    providers::origin::{
        client::Target,
        tier_rules::{KeyLayout, TierOrigin},
    },
};

/// The origin of the repositories with `prefix`. It looks up its credentials for each request, because they may change.
struct GitTier {
    client: Arc<OriginClient>,
    prefix: String,
    /// What precedes the key in the template.
    base: Url,
    remote: Remote,
}

pub(in crate::providers::git) fn key_origins(client: &Arc<OriginClient>) -> KeyOrigins {
    let mut origins = KeyOrigins::default();
    for (prefix, template) in client.origins.all() {
        let tier = |(base, remote)| GitTier { client: client.clone(), prefix: prefix.to_owned(), base, remote };
        origins.0.insert(prefix.to_owned(), template.http_base().map(|base| Arc::new(tier(base)) as _));
    }
    origins
}

impl GitTier {
    fn origin(&self, remote: &Remote) -> TierOrigin {
        let http = self.client.http(self.base.clone(), remote, Target::Repository);
        TierOrigin { http, prefix: self.prefix.clone(), layout: KeyLayout::Paths }
    }
}

#[async_trait]
impl HttpOrigin for GitTier {
    fn fingerprint(&self) -> String {
        self.origin(&self.remote).fingerprint()
    }

    fn kind(&self) -> Option<HostKind> {
        self.origin(&self.remote).kind()
    }

    async fn until_tier(&self) {
        self.origin(&self.remote).until_tier().await;
    }

    async fn probe(&self) -> Result<HostKind, UpdateError> {
        self.origin(&self.remote).probe().await
    }

    async fn deny_rules(&self) -> Result<UpstreamRules, UpdateError> {
        let mut remote = self.remote.clone();
        self.client.authenticate(&mut remote, &self.base).await?;
        let rules = self.origin(&remote).deny_rules().await;
        if matches!(rules, Err(UpdateError::Denied(_))) {
            self.client.reject(&remote, &self.base);
        }
        rules
    }
}
