//! Checks a local copy against its source without downloading it.

use super::{content::Metadata, setup::Files};
use crate::{
    key::Key,
    provider::{UpdateError, Validation},
};

impl Files {
    /// Compares the metadata of the key's object, or the listing of its folder.
    pub(super) async fn compare_with_source(&self, key: &Key) -> Result<Validation, UpdateError> {
        self.check(key)?;
        let manifest = self.cache.manifest(key).await?.filter(|_| self.source.has_metadata());
        let Some(manifest) = manifest else { return Ok(Validation::Changed(None)) };
        let is_unchanged = match manifest.objects.get("") {
            Some(held) => self.source.read_if_changed(key, &held.metadata()).await.map(|content| content.is_none()),
            None => self.source.list(key).await.and_then(|listed| {
                let is_held = |(path, current): (&String, &Metadata)| {
                    manifest.objects.get(path).is_some_and(|held| current.matches(&held.metadata()))
                };
                match listed.len() {
                    0 => Err(UpdateError::NotFound),
                    count => Ok(count == manifest.objects.len() && listed.iter().all(is_held)),
                }
            }),
        };
        let is_unchanged = is_unchanged.map_err(|error| self.resolve(error, true))?;
        Ok(if is_unchanged { Validation::Unchanged(manifest.data) } else { Validation::Changed(None) })
    }
}
