//! Reads and writes the references of a mirror. All are in `packed-refs`, so one rename changes them atomically. Blocks.

use std::{io, path::Path};

use bytes::Bytes;

use super::packs::files_below;
use crate::{
    fs::Durable,
    providers::git::protocol::references::{Edits, Head, PACKED_HEADER, References, Tip},
};

const PACKED: &str = "packed-refs";

/// Returns `None` if only git can list them: earlier releases and clones leave loose or unpeeled references.
pub(super) fn read(durable: &Durable, folder: &Path) -> io::Result<Option<References>> {
    durable.system().about(&folder.join("objects/pack"))?;
    let head = Head::parse(&durable.read(&folder.join("HEAD"))?).ok_or_else(|| io::Error::other("HEAD is invalid"))?;
    let packed = match durable.read(&folder.join(PACKED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Bytes::from_static(PACKED_HEADER),
        result => result?.into(),
    };
    let is_usable = packed.starts_with(PACKED_HEADER) && files_below(durable, &folder.join("refs"))?.is_empty();
    Ok(is_usable.then(|| References::new(Some(head), packed.slice(PACKED_HEADER.len()..))))
}

/// Moves any loose references into `packed-refs`.
pub(super) fn pack(durable: &Durable, folder: &Path, current: &References) -> io::Result<()> {
    let loose = files_below(durable, &folder.join("refs"))?;
    if loose.is_empty() {
        return Ok(());
    }
    write_packed(durable, folder, current)?;
    loose.iter().try_for_each(|file| durable.system().remove_file(file))?;
    durable.sync_tree(&folder.join("refs"))
}

/// Replaces `old` with `new`. HEAD never names a missing branch in between, or a clone would have no files.
pub(super) fn write(durable: &Durable, folder: &Path, old: &References, new: &References) -> io::Result<()> {
    pack(durable, folder, old)?;
    durable.sync(&folder.join("objects/pack"))?;
    if let Some(head) = new.head.as_ref().filter(|_| new.head != old.head) {
        let deleted = old.default_branch().filter(|branch| new.get(branch).is_none());
        let kept = deleted.map(|branch| (branch.to_vec(), new.head_id().map(Tip::from)));
        write_packed(durable, folder, &new.edited(&Edits::from_iter(kept)))?;
        durable.replace(&folder.join("HEAD"), &head.to_file())?;
    }
    write_packed(durable, folder, new)
}

fn write_packed(durable: &Durable, folder: &Path, references: &References) -> io::Result<()> {
    durable.replace(&folder.join(PACKED), &[PACKED_HEADER, references.records()].concat())
}
