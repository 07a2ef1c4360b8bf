//! Deletes the lock files and partial files that a killed git leaves in a mirror. Blocks.

use std::{io, path::Path};

use super::{
    layout::{GRAPHS, MULTI_PACK_INDEX},
    packs::{PACKS, files, files_below},
};
use crate::fs::{Durable, ignore_missing};

/// Spares the files of indexing, if that is running.
pub(super) fn sweep(durable: &Durable, key_dir: &Path, is_indexing: bool) -> io::Result<()> {
    let all = [files(durable, key_dir)?, files_below(durable, &key_dir.join("refs"))?].concat();
    for path in all.iter().filter(|path| path.extension().is_some_and(|end| end == "lock")) {
        durable.system().remove_file(path)?;
    }
    sweep_objects(durable, key_dir, is_indexing)
}

/// Only indexing writes here directly. Partial packs are from an earlier release.
pub(super) fn sweep_objects(durable: &Durable, key_dir: &Path, is_indexing: bool) -> io::Result<()> {
    for folder in [PACKS, "objects/info", GRAPHS] {
        for path in files(durable, &key_dir.join(folder))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_left = name.starts_with("tmp_") || name.starts_with(".tmp-") || name.ends_with(".lock");
            let is_index = folder != PACKS
                || [MULTI_PACK_INDEX, "tmp_bitmap", "tmp_rev"].iter().any(|start| name.starts_with(start));
            if is_left && !(is_indexing && is_index) {
                ignore_missing(durable.system().remove_file(&path))?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_sweep_deletes_locks_and_partial_packs_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let leftovers = [
            "packed-refs.lock",
            "refs/heads/a.lock",
            "objects/info/commit-graph.lock",
            "objects/pack/tmp_pack_x",
            "objects/pack/.tmp-1-pack",
        ];
        let kept = ["HEAD", "refs/heads/a", "objects/pack/pack-1.pack"];
        for name in leftovers.iter().chain(&kept) {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        sweep(&Durable::default(), dir.path(), true).unwrap();
        assert!(dir.path().join("objects/info/commit-graph.lock").exists());
        sweep(&Durable::default(), dir.path(), false).unwrap();
        assert!(leftovers.iter().all(|name| !dir.path().join(name).exists()));
        assert!(kept.iter().all(|name| dir.path().join(name).exists()));
    }
}
