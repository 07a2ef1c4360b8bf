//! Lists the files and packs of a mirror.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use crate::fs::Durable;

/// The folder of packs within a repository.
pub(crate) const PACKS: &str = "objects/pack";

/// Lists the files directly in `dir`, which need not exist. Blocks.
pub(crate) fn files(durable: &Durable, dir: &Path) -> io::Result<Vec<PathBuf>> {
    if !durable.exists(dir)? {
        return Ok(Vec::new());
    }
    let listed = durable.system().list(dir)?.into_iter();
    Ok(listed.filter(|entry| !entry.is_folder).map(|entry| dir.join(entry.name)).collect())
}

/// Lists the files in `dir` recursively. Blocks.
pub(crate) fn files_below(durable: &Durable, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = files(durable, dir)?;
    if durable.exists(dir)? {
        for entry in durable.system().list(dir)?.into_iter().filter(|entry| entry.is_folder) {
            found.extend(files_below(durable, &dir.join(entry.name))?);
        }
    }
    Ok(found)
}

/// A pack in a mirror.
#[derive(Debug)]
pub(crate) struct Pack {
    pub(crate) made: SystemTime,
    /// Whether it holds unreachable objects.
    pub(crate) is_cruft: bool,
    pub(crate) bytes: u64,
}

/// Returns the packs of a mirror by file stem. Blocks.
pub(crate) fn packs(durable: &Durable, key_dir: &Path) -> io::Result<BTreeMap<String, Pack>> {
    let mut found = BTreeMap::new();
    for file in files(durable, &key_dir.join("objects/pack"))? {
        if file.extension().is_some_and(|end| end == "pack")
            && let Some(name) = file.file_stem().and_then(|name| name.to_str())
        {
            let about = durable.system().about(&file)?;
            let is_cruft = durable.exists(&file.with_extension("mtimes"))?;
            found.insert(name.to_owned(), Pack { made: about.modified, is_cruft, bytes: about.length });
        }
    }
    Ok(found)
}

/// Moves all files of the packs `names` out of a repository. Blocks.
pub(super) fn move_packs(durable: &Durable, key_dir: &Path, names: &[String], target: &Path) -> io::Result<()> {
    let mut going = files(durable, &key_dir.join(PACKS))?;
    going.retain(|file| names.iter().any(|name| file.file_stem() == Some(name.as_ref())));
    going.sort_by_key(|file| file.extension().is_none_or(|end| end != "idx"));
    move_all(durable, &going, target)
}

pub(super) fn move_all(durable: &Durable, paths: &[PathBuf], target: &Path) -> io::Result<()> {
    for path in paths {
        durable.system().rename(path, &target.join(path.file_name().unwrap_or_default()))?;
    }
    Ok(())
}
