//! Stores the version of each key in a small file, so that the node can claim it after a restart.
//!
//! ```text
//!   announce: OLD, NEW     the data changes in place     settle: NEW
//! ```
//!
//! After a crash during an update, the file lists both versions, and the data determines which one applies.

use std::{io, path::Path};

use super::key_store::KeyStore;
use crate::{
    fs::Durable,
    key::Key,
    provider::{DataVersion, ProviderError},
};

/// Release 0.1.0 did not write this file, so its data is of unknown age.
const VERSION_FILE: &str = "datad-version";

/// Writes the version of data that is not published yet. Blocks.
pub(crate) fn write_version(durable: &Durable, key_dir: &Path, version: DataVersion) -> io::Result<()> {
    durable.write_new(&key_dir.join(VERSION_FILE), version.to_string().as_bytes())
}

/// Reads the listed versions, with the announced one last. Blocks.
fn read_versions(durable: &Durable, key_dir: &Path) -> io::Result<Vec<DataVersion>> {
    match durable.read(&key_dir.join(VERSION_FILE)) {
        // An invalid file means an unknown age.
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).lines().map_while(|line| line.parse().ok()).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Records that the data in a key directory is about to become `version`, in place. Blocks.
pub(crate) fn announce_version(durable: &Durable, key_dir: &Path, version: DataVersion) -> io::Result<()> {
    let before = read_versions(durable, key_dir)?.first().copied().unwrap_or_default();
    durable.replace(&key_dir.join(VERSION_FILE), format!("{before}\n{version}").as_bytes())
}

/// Records that the data in a key directory is `version` now. Blocks.
pub(crate) fn settle_version(durable: &Durable, key_dir: &Path, version: DataVersion) -> io::Result<()> {
    let file = key_dir.join(VERSION_FILE);
    match read_versions(durable, key_dir)?[..] {
        // Only the timestamp has changed, and losing it in a crash is harmless.
        [known] if known.is_same_data(version) => durable.replace_soon(&file, version.to_string().as_bytes()),
        _ => durable.replace(&file, version.to_string().as_bytes()),
    }
}

impl KeyStore {
    /// Returns the version of `key`, unless it is unknown or being changed.
    pub(crate) async fn settled_version(&self, key: &Key) -> Option<DataVersion> {
        let key_dir = self.key_dir(key);
        let versions = self.durable.run(move |durable| read_versions(durable, &key_dir)).await.ok()?;
        <[DataVersion; 1]>::try_from(versions).ok().map(|[version]| version)
    }

    /// Returns the version of `key`. If the file is ambiguous, `content` supplies the input of the version's digest.
    ///
    /// # Errors
    /// The disk fails, or `content` does.
    pub(crate) async fn version<C: AsRef<[u8]>>(
        &self,
        key: &Key,
        content: impl Future<Output = Result<C, ProviderError>>,
    ) -> Result<Option<DataVersion>, ProviderError> {
        let key_dir = self.key_dir(key);
        let versions = self.durable.run(move |durable| read_versions(durable, &key_dir)).await?;
        Ok(Some(match versions[..] {
            [version] => version,
            [before, after] => {
                let content = content.await?;
                if before.is_of(&content) { before } else { after.with_data(&content) }
            }
            _ => DataVersion::of_unknown_age(content.await?),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        provider::AskedAt,
        providers::testing::{alone, key},
    };

    #[tokio::test]
    async fn the_version_of_data_is_known_whenever_the_node_dies() {
        let dir = tempfile::tempdir().unwrap();
        let store = KeyStore::open(dir.path()).unwrap();
        let key = key("a");
        let key_dir = store.key_dir(&key);
        let durable = &store.durable;
        let found = async |content: &'static str| store.version(&key, async { Ok(content) }).await.unwrap();
        std::fs::create_dir_all(&key_dir).unwrap();
        let unknown = Some(DataVersion::of_unknown_age("x"));
        assert_eq!(found("x").await, unknown, "as in slots of version 0.1.0");
        let version = |text| alone().asked_at(AskedAt::after(7, DataVersion::UNKNOWN)).version(text);
        let one = version("one");
        let two = version("two");
        settle_version(durable, &key_dir, one).unwrap();
        assert_eq!(found("x").await, Some(one), "the data need not be read");
        assert_eq!(store.settled_version(&key).await, Some(one));
        for content in ["one", "two", "other"] {
            settle_version(durable, &key_dir, one).unwrap();
            announce_version(durable, &key_dir, two).unwrap();
            announce_version(durable, &key_dir, two).unwrap();
            assert_eq!(store.settled_version(&key).await, None);
            assert_eq!(found(content).await, Some(version(content)), "the origin may change meanwhile");
        }
        settle_version(durable, &key_dir, two).unwrap();
        settle_version(durable, &key_dir, two).unwrap();
        assert_eq!(found("x").await, Some(two));
        std::fs::write(key_dir.join(VERSION_FILE), "\0\0").unwrap();
        assert_eq!(found("x").await, unknown, "a damaged file");
    }
}
