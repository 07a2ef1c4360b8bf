//! Finding damage: all contents of a key are read and compared with their hashes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use super::{cache::Cache, manifest::Manifest, setup::Files};
use crate::{
    key::Key,
    provider::{ScrubThrottle, ServeError, is_shortage},
    providers::parts::sums_of,
};

impl Files {
    /// Compares all that is held of `key` with what was written.
    ///
    /// # Errors
    /// It is damaged, or not held.
    pub(super) async fn compare(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        self.cache.forget(key);
        if !self.cache.shelf.holds(key, super::cache::MANIFEST).await? {
            return Err(ServeError::NotHeld);
        }
        let manifest = self.cache.manifest(key).await?;
        let manifest = manifest.ok_or_else(|| ServeError::Failed("its manifest is damaged".into()))?;
        self.cache.shelf.mend_name(key).await?;
        let sound = self.cache.sound(key, &manifest, reading).await?;
        let named: BTreeSet<&String> = manifest.objects.values().map(|object| &object.sha256).collect();
        let damaged = named.iter().filter(|sha256| !sound.contains_key(**sha256)).count();
        if damaged > 0 {
            return Err(ServeError::Failed(format!("{damaged} of {} contents are damaged", named.len()).into()));
        }
        Ok(self.cache.add_sums(key, &manifest, sound).await?)
    }
}

impl Cache {
    /// The contents of `manifest` that are on disk as they were written, with their checksums.
    pub(crate) async fn sound(
        &self,
        key: &Key,
        manifest: &Manifest,
        reading: &ScrubThrottle,
    ) -> io::Result<BTreeMap<String, String>> {
        let mut sound = BTreeMap::new();
        for object in manifest.objects.values() {
            if sound.contains_key(&object.sha256) {
                continue;
            }
            match self.sums_of(key, &object.sha256, reading).await {
                Ok(Some(sums)) => _ = sound.insert(object.sha256.clone(), sums),
                Ok(None) => {}
                // Nothing follows from it about the content.
                Err(error) if is_shortage(&error) => return Err(error),
                Err(error) => tracing::warn!(%key, content = object.sha256, %error, "a content cannot be read"),
            }
        }
        Ok(sound)
    }

    /// The checksums of a content, unless it is not the one that was written.
    async fn sums_of(&self, key: &Key, sha256: &str, reading: &ScrubThrottle) -> io::Result<Option<String>> {
        sums_of(self.open(key, sha256).await?, sha256, reading).await
    }

    /// Adds the checksums that a manifest of an earlier version lacks, unless it has changed meanwhile.
    async fn add_sums(
        self: &Arc<Self>,
        key: &Key,
        manifest: &Arc<Manifest>,
        sums: BTreeMap<String, String>,
    ) -> io::Result<()> {
        if manifest.objects.values().all(|object| object.size == 0 || !object.sums.is_empty()) {
            return Ok(());
        }
        let mut complete = Manifest::clone(manifest);
        for object in complete.objects.values_mut() {
            object.sums = sums.get(&object.sha256).cloned().unwrap_or_default();
        }
        self.amend(key, manifest, complete).await
    }
}
