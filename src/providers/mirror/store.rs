//! A directory or a bucket below a name. It has no HTTP semantics, so `Files` serves it without the engine.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use http::Request;

use super::{
    admission::admit,
    config::{MirrorConfig, MirrorError, MirrorKind},
    exchange::Reply,
    outage::driver::staleness,
    rules::CacheRule,
    stale::refusal,
};
use crate::{
    key::Key,
    provider::{Body, Cluster, Frontend, Mount, StalePolicy},
    providers::{Files, FilesConfig},
};

/// Opens a mirror whose origin [is a directory or a bucket](MirrorConfig::is_store). Add it to a
/// [`ByPrefix`](crate::providers::ByPrefix) at `NAME/`. See [`expiring`] for the lifetime of its files. Blocks.
///
/// # Errors
/// See [`MirrorError`].
pub fn open_store(config: MirrorConfig) -> Result<Files, MirrorError> {
    config.check()?;
    if !config.is_store() {
        return Err(MirrorError::Origin("expected a directory or an s3:// URL".to_owned()));
    }
    let MirrorConfig { name, files, rules, stale, .. } = config;
    let files = Files::open(FilesConfig { key_depth: None, ..files })?;
    let files = expiring(files, rules);
    let Some(name) = name else { return Ok(files) };
    let frontend = StoreFrontend { name, stale, cluster: ArcSwapOption::empty() };
    Ok(files.mounted(Mount(Arc::new(frontend))))
}

/// Applies the lifetimes and the `deleted=keep` of `rules`. Without a lifetime, a file expires as its origin says, or after a minute.
#[must_use]
pub fn expiring(files: Files, rules: Vec<CacheRule>) -> Files {
    let kept = rules.clone();
    let files = files.with_removal_policy(move |key| CacheRule::removal_policy(&kept, key));
    files.with_freshness(move |file| CacheRule::freshness(&rules, file))
}

struct StoreFrontend {
    name: String,
    stale: StalePolicy,
    cluster: ArcSwapOption<Arc<dyn Cluster>>,
}

#[async_trait]
impl Frontend for StoreFrontend {
    fn name(&self) -> &str {
        &self.name
    }

    fn kind(&self) -> &'static str {
        MirrorKind::Files.as_str()
    }

    fn attach(&self, cluster: Arc<dyn Cluster>) {
        self.cluster.store(Some(Arc::new(cluster)));
    }

    fn is_handshake(&self, _key: &Key) -> bool {
        false
    }

    async fn respond(&self, key: &Key, request: Request<Body>) -> Reply {
        let cluster = self.cluster.load_full().expect("a node attaches its mirrors before it accepts requests");
        admit(&**cluster, &self.name, key, request.extensions().get())?;
        let response = cluster.request(key, request).await?;
        match staleness(response.headers()) {
            Some(cause) if self.stale == StalePolicy::Refuse && !cluster.origin_state(key).is_offline => {
                Err(refusal(&**cluster, key, &cause))
            }
            _ => Ok(response),
        }
    }
}
