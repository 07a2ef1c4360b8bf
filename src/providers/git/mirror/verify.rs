//! Detects corruption in a mirror.
//!
//! Packs and their indexes end with a checksum (gitformat-pack(5)), so they are verified at disk speed without
//! unpacking. References are compared with the stored version. `git fsck` checks loose objects.

use std::{
    io,
    path::{Path, PathBuf},
};

use futures::TryStreamExt;
use sha1::Sha1;
use sha2::{Digest, Sha256, digest::DynDigest};

use super::{
    packs::{files, files_below},
    store::Mirrors,
};
use crate::{
    fs::{Durable, FileReader},
    key::Key,
    provider::{ScrubThrottle, ServeError, is_shortage},
    providers::key_store::KEY_FILE,
};

/// The extensions of files that end with a checksum.
const HASHED: [&str; 6] = ["pack", "idx", "rev", "bitmap", "mtimes", "graph"];
/// The names of such files that have no extension.
const HASHED_NAMES: [&str; 2] = ["multi-pack-index", "commit-graph"];

impl Mirrors {
    /// Verifies the mirror of `key`. If it is damaged, drops its cached packs, which may contain the damage.
    ///
    /// # Errors
    /// It is damaged, or not held.
    pub(crate) async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        let result = self.check_files(key, reading).await;
        if matches!(result, Err(ServeError::Failed(_))) {
            self.invalidate(key);
        }
        result
    }

    async fn check_files(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        if !self.store.holds(key, KEY_FILE).await? {
            return Err(ServeError::NotHeld);
        }
        self.store.repair_name(key).await?;
        let key_dir = self.store.key_dir(key);
        let dir = key_dir.clone();
        let look = move |durable: &Durable| {
            let config = String::from_utf8_lossy(&durable.read(&dir.join("config"))?).to_ascii_lowercase();
            let objects = files_below(durable, &dir.join("objects"))?;
            let (hashed, others): (Vec<_>, Vec<_>) = objects.into_iter().partition(|path: &PathBuf| is_hashed(path));
            let loose = |path: &PathBuf| path.parent().is_some_and(|folder| is_loose(&folder.to_string_lossy()));
            let packs = files(durable, &dir.join("objects/pack"))?;
            let lacks_pack = |index: &&PathBuf| {
                index.extension().is_some_and(|end| end == "idx") && !packs.contains(&index.with_extension("pack"))
            };
            let lost = packs.iter().find(lacks_pack).map(|path| path.with_extension("pack"));
            Ok((config.contains("sha256"), hashed, others.iter().any(loose), lost))
        };
        let (is_sha256, hashed, has_loose, lost) = self.store.durable.run(look).await?;
        if let Some(lost) = lost {
            return Err(damaged(&lost, "is missing"));
        }
        for path in hashed {
            let file = match self.store.durable.open(path.clone()).await {
                // A repack has replaced it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            match ends_with_its_hash(file, is_sha256, reading).await {
                Ok(true) => {}
                Ok(false) => return Err(damaged(&path, "has a wrong checksum")),
                Err(error) if is_shortage(&error) => return Err(error.into()),
                Err(error) => return Err(damaged(&path, &error.to_string())),
            }
        }
        let path = key_dir.to_string_lossy();
        if has_loose {
            let check = ["--git-dir", &path, "fsck", "--no-dangling", "--no-progress"];
            let checked = self.program.run(self.program.command(check, None)).await;
            let checked = checked.map_err(|error| ServeError::shortage(error.to_string()))?;
            if !checked.success {
                return Err(ServeError::Failed(checked.stderr.trim().to_owned().into()));
            }
        }
        // git omits references whose objects are missing.
        let before = self.store.settled_version(key).await;
        let references = self.list_local(&key_dir).await.map_err(|error| ServeError::Failed(error.into()))?;
        match self.store.settled_version(key).await {
            Some(version) if Some(version) == before && !version.is_of(references.digest()) => {
                Err(ServeError::Failed("the references do not match the stored version".into()))
            }
            _ => Ok(()),
        }
    }
}

fn damaged(path: &Path, what: &str) -> ServeError {
    ServeError::Failed(format!("{} {what}", path.file_name().unwrap_or_default().to_string_lossy()).into())
}

fn is_hashed(path: &Path) -> bool {
    let is_one =
        |names: &[&str], name: Option<&std::ffi::OsStr>| name.is_some_and(|name| names.iter().any(|one| name == *one));
    is_one(&HASHED, path.extension()) || is_one(&HASHED_NAMES, path.file_name())
}

/// Returns whether `folder` holds loose objects.
fn is_loose(folder: &str) -> bool {
    let name = folder.rsplit('/').next().unwrap_or_default();
    name.len() == 2 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

async fn ends_with_its_hash(file: FileReader, is_sha256: bool, reading: &ScrubThrottle) -> io::Result<bool> {
    let mut hash: Box<dyn DynDigest + Send> = if is_sha256 { Box::new(Sha256::new()) } else { Box::new(Sha1::new()) };
    let Some(end) = file.length.checked_sub(hash.output_size() as u64) else { return Ok(false) };
    let mut chunks = std::pin::pin!(file.clone().bytes(0..end));
    while let Some(chunk) = chunks.try_next().await? {
        hash.update(&chunk);
        reading.note(chunk.len()).await;
    }
    Ok(file.read(end..file.length).await? == *hash.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn any_flipped_byte_of_a_hashed_file_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let durable = Durable::default();
        let path = dir.path().join("x.pack");
        let content = b"PACK and more".repeat(9);
        let written = [&content[..], &Sha1::digest(&content)].concat();
        for flipped in [None, Some(0), Some(content.len()), Some(written.len() - 1)] {
            let mut bytes = written.clone();
            if let Some(at) = flipped {
                bytes[at] ^= 1;
            }
            std::fs::write(&path, bytes).unwrap();
            let file = durable.open(path.clone()).await.unwrap();
            let is_sound = ends_with_its_hash(file, false, &ScrubThrottle::unlimited()).await.unwrap();
            assert_eq!(is_sound, flipped.is_none(), "{flipped:?}");
        }
        std::fs::write(&path, "short").unwrap();
        let file = durable.open(path).await.unwrap();
        assert!(!ends_with_its_hash(file, false, &ScrubThrottle::unlimited()).await.unwrap());
    }
}
