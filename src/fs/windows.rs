//! Opens files on Windows, which cannot sync through a read-only handle, nor truncate through one that appends.

use std::{
    fs::{File, OpenOptions},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::system::{OpenAs, OpenFile};

/// A file or folder that is opened again for what needs write access. It must keep its name until then.
#[derive(Debug)]
struct ReopeningFile {
    file: File,
    path: PathBuf,
}

pub(super) fn open(path: &Path, how: OpenAs) -> io::Result<Arc<dyn OpenFile>> {
    let file = match how {
        OpenAs::Empty => return Ok(Arc::new(File::create(path)?)),
        OpenAs::Present => open_file_or_folder(File::options().read(true), path)?,
        OpenAs::Log => File::options().append(true).create(true).open(path)?,
    };
    Ok(Arc::new(ReopeningFile { file, path: path.to_owned() }))
}

fn open_file_or_folder(options: &OpenOptions, path: &Path) -> io::Result<File> {
    #[cfg(windows)]
    if path.is_dir() {
        use std::os::windows::fs::OpenOptionsExt;
        const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
        return options.clone().custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    }
    options.open(path)
}

impl ReopeningFile {
    fn writable(&self) -> io::Result<File> {
        open_file_or_folder(File::options().write(true), &self.path)
    }
}

impl OpenFile for ReopeningFile {
    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn read(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(at, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        self.writable()?.sync_all()
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.writable()?.set_len(length)
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_continues_where_it_was_truncated() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let log = open(&path, OpenAs::Log).unwrap();
        log.write(b"one torn").unwrap();
        log.truncate(4).unwrap();
        log.write(b"two").unwrap();
        open(&path, OpenAs::Present).unwrap().sync().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"one two");
    }
}
