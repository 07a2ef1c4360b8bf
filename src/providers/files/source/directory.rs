//! A local directory as a source.
//!
//! `object_store` would follow symbolic links anywhere. Here a link never leads out of the directory, into the node's own
//! data, or to a hidden file that is not served. Rights and the allow list see only the requested path, so [`Symlinks`] can
//! also confine each link to its own folder.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use futures::{StreamExt, TryStreamExt};
use tokio_util::io::ReaderStream;

use crate::{
    fs::blocking,
    key::Key,
    provider::UpdateError,
    providers::{
        AllowList,
        files::{
            config::{FilesConfig, Symlinks},
            content::{Content, Metadata, Representation},
            manifest::OBJECTS_MAX,
        },
    },
};

const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub(in crate::providers::files) struct Directory {
    root: PathBuf,
    /// How many leading components of a key are not part of its path.
    pub(super) skipped: usize,
    except: Arc<[PathBuf]>,
    serves_hidden: bool,
    /// `None`: depends on the allow list, which can change at runtime.
    symlinks: Option<Symlinks>,
    allow: AllowList,
}

impl Directory {
    pub(super) fn open(path: &Path, except: &[PathBuf], config: &FilesConfig) -> Result<Self, String> {
        let root = path.canonicalize().map_err(|error| error.to_string())?;
        if !root.is_dir() {
            return Err("not a directory".to_owned());
        }
        if except.iter().any(|excepted| root.starts_with(excepted)) {
            return Err("it is inside a directory that must not be served".to_owned());
        }
        Ok(Self {
            root,
            skipped: 0,
            except: except.into(),
            serves_hidden: config.hidden,
            symlinks: config.symlinks,
            allow: config.allow.clone(),
        })
    }

    pub(super) fn hides(&self, relative: &Path) -> bool {
        !self.serves_hidden && relative.iter().any(|name| name.as_encoded_bytes().starts_with(b"."))
    }

    pub(super) async fn metadata(&self, path: &Key) -> Result<Metadata, UpdateError> {
        self.at(path, |_, file| metadata_of(file)).await
    }

    pub(super) async fn read(&self, path: &Key) -> Result<Content, UpdateError> {
        let (metadata, file) = self.at(path, |_, file| Ok((metadata_of(file)?, fs::File::open(file)?))).await?;
        let bytes = ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK_BYTES).err_into().boxed();
        Ok(Content { metadata, representation: Representation::default(), bytes })
    }

    /// Lists the files below `prefix`, and stops once they exceed [`OBJECTS_MAX`].
    pub(super) async fn list(&self, prefix: &Key) -> Result<Vec<(String, Metadata)>, UpdateError> {
        self.at(prefix, Self::walk).await
    }

    /// Resolves `path` and runs `work` on it, in a blocking task.
    async fn at<T: Send + 'static>(
        &self,
        path: &Key,
        work: fn(&Self, &Path) -> io::Result<T>,
    ) -> Result<T, UpdateError> {
        let this = self.clone();
        let path = path.clone();
        let task = blocking(move || {
            let mut names = path.components().skip(this.skipped);
            let resolved = names.try_fold(this.root.clone(), |folder, name| this.resolve(&folder, name));
            match unless_absent(resolved.and_then(|resolved| work(&this, &resolved)))? {
                None if !this.root.is_dir() => Err(io::Error::other("the source directory is missing")),
                found => Ok(found),
            }
        });
        task.await?.ok_or(UpdateError::NotFound)
    }

    /// Returns the canonical path of the entry `name` in the canonical `folder`, if it may be served.
    fn resolve(&self, folder: &Path, name: &str) -> io::Result<PathBuf> {
        let entry = folder.join(name);
        let target = if entry.symlink_metadata()?.is_symlink() { entry.canonicalize()? } else { entry };
        let is_confined =
            self.symlinks.map_or_else(|| self.allow.is_restricted(), |rule| rule == Symlinks::WithinFolder);
        let is_served = !self.hides(Path::new(name))
            && target.strip_prefix(&self.root).is_ok_and(|relative| !self.hides(relative))
            && !self.except.iter().any(|excepted| target.starts_with(excepted))
            && (!is_confined || target.starts_with(folder));
        if is_served { Ok(target) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Does not descend into linked folders, which could form a cycle.
    fn walk(&self, start: &Path) -> io::Result<Vec<(String, Metadata)>> {
        let mut files = Vec::new();
        let mut folders = vec![(start.to_owned(), String::new())];
        while let Some((folder, prefix)) = folders.pop() {
            for entry in unless_absent(fs::read_dir(&folder))?.into_iter().flatten() {
                let entry = entry?;
                let Ok(name) = entry.file_name().into_string() else {
                    tracing::warn!(path = %entry.path().display(), "skipping a file whose name is not UTF-8");
                    continue;
                };
                let kind = entry.file_type()?;
                let target = match self.resolve(&folder, &name) {
                    Err(_) if kind.is_symlink() => None,
                    resolved => unless_absent(resolved)?,
                };
                let Some(target) = target else { continue };
                if kind.is_dir() {
                    folders.push((target, format!("{prefix}{name}/")));
                } else if let Some(metadata) = unless_absent(metadata_of(&target))? {
                    files.push((format!("{prefix}{name}"), metadata));
                }
                if files.len() > OBJECTS_MAX {
                    return Ok(files);
                }
            }
        }
        Ok(files)
    }
}

/// Reads the metadata of a regular file. Anything else counts as absent.
fn metadata_of(path: &Path) -> io::Result<Metadata> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let validator = format!("{}-{}{}", modified.as_nanos(), metadata.len(), change_time(&metadata));
    Ok(Metadata { size: Some(metadata.len()), modified: modified.as_secs(), validator })
}

/// Formats the ctime, which no program can set. `cp -p`, `rsync -t` and reproducible builds replace files without a new mtime.
#[cfg(unix)]
fn change_time(metadata: &fs::Metadata) -> String {
    use std::os::unix::fs::MetadataExt;
    format!("-{}.{}", metadata.ctime(), metadata.ctime_nsec())
}

#[cfg(not(unix))]
fn change_time(_metadata: &fs::Metadata) -> String {
    String::new()
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use io::ErrorKind::{InvalidFilename, IsADirectory, NotADirectory, NotFound};
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename | IsADirectory) => Ok(None),
        result => result.map(Some),
    }
}
