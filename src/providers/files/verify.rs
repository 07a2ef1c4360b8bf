//! Scrubbing: verifies all blobs of a key against their hashes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use super::{
    cache::Cache,
    manifest::{Manifest, Object},
    setup::Files,
};
use crate::{
    fs::ignore_missing,
    key::Key,
    provider::{ScrubThrottle, ServeError, is_shortage},
    providers::parts::sums_of,
};

impl Files {
    /// Verifies the manifest and the blobs of `key`.
    ///
    /// # Errors
    /// It is damaged, or not held.
    pub(super) async fn compare(&self, key: &Key, throttle: &ScrubThrottle) -> Result<(), ServeError> {
        self.cache.forget(key);
        if !self.cache.exists(key).await? {
            return Err(ServeError::NotHeld);
        }
        let manifest = self.cache.manifest(key).await?;
        let manifest = manifest.ok_or_else(|| ServeError::Failed("its manifest is damaged".into()))?;
        // A record has no separate key file.
        ignore_missing(self.cache.store.repair_name(key).await)?;
        let intact = self.cache.intact(key, &manifest, throttle).await?;
        let named: BTreeSet<&String> = manifest.objects.values().map(|object| &object.sha256).collect();
        let damaged = named.iter().filter(|sha256| !intact.contains_key(**sha256)).count();
        if damaged > 0 {
            return Err(ServeError::Failed(format!("{damaged} of {} files are damaged", named.len()).into()));
        }
        Ok(self.cache.add_sums(&manifest, intact).await?)
    }
}

impl Cache {
    /// Returns the hashes of the intact blobs, with their checksums.
    pub(crate) async fn intact(
        &self,
        key: &Key,
        manifest: &Manifest,
        throttle: &ScrubThrottle,
    ) -> io::Result<BTreeMap<String, String>> {
        let mut intact = BTreeMap::new();
        for object in manifest.objects.values() {
            if intact.contains_key(&object.sha256) {
                continue;
            }
            match self.sums_of(key, object, throttle).await {
                Ok(Some(sums)) => {
                    intact.insert(object.sha256.clone(), sums);
                }
                Ok(None) => {}
                // A resource shortage does not mean that the blob is damaged.
                Err(error) if is_shortage(&error) => return Err(error),
                Err(error) => tracing::warn!(%key, content = object.sha256, %error, "cannot read a cached file"),
            }
        }
        Ok(intact)
    }

    /// Computes the checksums of a blob, or returns `None` if it is damaged.
    async fn sums_of(&self, key: &Key, object: &Object, throttle: &ScrubThrottle) -> io::Result<Option<String>> {
        sums_of(self.open(key, object).await?, &object.sha256, throttle).await
    }

    /// Adds checksums to a manifest of an earlier release, unless it has changed in the meantime.
    async fn add_sums(self: &Arc<Self>, manifest: &Arc<Manifest>, sums: BTreeMap<String, String>) -> io::Result<()> {
        if manifest.objects.values().all(|object| object.size == 0 || !object.sums.is_empty()) {
            return Ok(());
        }
        let mut complete = Manifest::clone(manifest);
        for object in complete.objects.values_mut() {
            object.sums = sums.get(&object.sha256).cloned().unwrap_or_default();
        }
        self.amend(manifest.clone(), complete).await
    }
}
