//! Finds held artifacts for which a new index names another digest. Clients would reject them.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use http::{Request, StatusCode};

use super::{document::Stored, engine::Engine, site::request_for};
use crate::{
    key::Key,
    provider::{Cluster, Provider, digest::Digest, empty},
    providers::{Files, origin::client::chunks},
};

const CONCURRENCY: usize = 8;

/// Returns the held artifacts that the local copy of `index` lists, with their digests.
pub(super) async fn listed(engine: &Engine, files: &Files, index: &Key) -> Option<BTreeSet<(Key, Digest)>> {
    let site = &engine.site;
    let package = engine.preset.package(engine.site.resource(index).path)?;
    let cluster = site.cluster()?;
    let mut held = BTreeSet::new();
    let stored = Stored::open(files.serve(index, Request::new(empty())).await.ok()?.into_body()).await.ok()?;
    let visited = stored.find_map(|name, digest, _| {
        let key = site.key(&format!("{package}/{name}")).ok().filter(|key| cluster.is_held(key))?;
        held.insert((key, Digest::parse(digest)?));
        None::<()>
    });
    visited.await.ok()?;
    Some(held)
}

/// Replaces those of `artifacts` whose content does not have the digest.
pub(super) async fn replace(cluster: &dyn Cluster, artifacts: BTreeSet<(Key, Digest)>) {
    let check = |(key, digest): (Key, Digest)| async move {
        let held = cluster.request(&key, request_for(&key)).await.ok().filter(|held| held.status() == StatusCode::OK);
        let Some(mut content) = held.map(|held| chunks(held.into_body())) else { return };
        let mut hasher = digest.hasher();
        loop {
            match content.try_next().await {
                Ok(Some(chunk)) => hasher.update(&chunk),
                Ok(None) => break,
                Err(_) => return,
            }
        }
        if hasher.finish() != digest.hex {
            cluster.replace(&key).await;
        }
    };
    stream::iter(artifacts).for_each_concurrent(CONCURRENCY, check).await;
}
