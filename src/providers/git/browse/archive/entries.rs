//! The entries of the tar stream that `git archive` writes. Pure.

use std::io::{self, Read};

use tar::{Archive, EntryType};

/// The header of an entry.
pub(super) struct Header {
    pub(super) path: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) size: u64,
    /// In Unix seconds.
    pub(super) modified: u64,
}

#[derive(PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Executable,
    Directory,
    /// A symbolic link, and its target.
    Link(Vec<u8>),
}

/// Calls `visit` with each entry and its content, and reads `input` to its end.
pub(super) fn for_each(
    input: impl Read,
    mut visit: impl FnMut(&Header, &mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let mut archive = Archive::new(input);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = match entry.header().entry_type() {
            // git's global header has only the commit id.
            EntryType::XGlobalHeader => continue,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Link(entry.link_name_bytes().unwrap_or_default().into_owned()),
            _ if entry.header().mode()? & 0o100 == 0 => Kind::File,
            _ => Kind::Executable,
        };
        let path = entry.path_bytes().into_owned();
        visit(&Header { path, kind, size: entry.size(), modified: entry.header().mtime()? }, &mut entry)?;
    }
    // The reader stops at the first of the two blocks that end an archive, and also where a stream is cut between entries.
    match io::copy(&mut archive.into_inner(), &mut io::sink())? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}
