//! Admin access to a node: the admin token, or the Unix socket, which needs no token.
//!
//! Both are in the node's data folder, where only the node's user can read them.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
};

use anyhow::Context;
use tempfile::TempDir;
use tokio::net::UnixListener;

use super::secret;

/// File names of the token and the socket in a data folder.
pub(crate) const TOKEN: &str = "admin.token";
pub(crate) const SOCKET: &str = "admin.sock";

/// Longest path that fits into a socket's address.
const ADDRESS_BYTES_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

/// Returns the configured admin token file, or else the one in `data`, which is generated if missing.
pub(crate) fn token_file(data: &Path, configured: Option<&Path>) -> anyhow::Result<PathBuf> {
    if let Some(path) = configured {
        return Ok(path.to_owned());
    }
    let path = data.join(TOKEN);
    if !path.try_exists().with_context(|| format!("cannot access {}", path.display()))? {
        secret::create(&path, &secret::fresh())?;
    }
    secret::restore_mode(&path, data);
    Ok(path)
}

/// Listens on the Unix socket in `data`. This process holds the folder's lock, so an existing socket is stale.
pub(crate) fn listen(data: &Path) -> anyhow::Result<UnixListener> {
    let path = data.join(SOCKET);
    let bind = || {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let short = ShortPath::of(&path)?;
        let listener = UnixListener::bind(&short.path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(listener)
    };
    bind().with_context(|| format!("cannot listen on {}", path.display()))
}

/// A short alias for a path that does not fit in a socket address. Valid until dropped.
pub(crate) struct ShortPath {
    pub(crate) path: PathBuf,
    _folder: Option<File>,
    _link: Option<TempDir>,
}

impl ShortPath {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        Self::through(Path::new("/proc/self/fd"), path)
    }

    /// Reaches the folder of `path` through `descriptors` if those exist, and otherwise through a temporary symlink.
    fn through(descriptors: &Path, path: &Path) -> io::Result<Self> {
        if path.as_os_str().len() <= ADDRESS_BYTES_MAX {
            return Ok(Self { path: path.to_owned(), _folder: None, _link: None });
        }
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidFilename.into());
        };
        if descriptors.is_dir() {
            let folder = File::open(folder)?;
            let path = descriptors.join(folder.as_raw_fd().to_string()).join(name);
            return Ok(Self { path, _folder: Some(folder), _link: None });
        }
        // `TMPDIR` may be too long itself.
        let private = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir_in("/tmp")?;
        let link = private.path().join("data");
        symlink(folder.canonicalize()?, &link)?;
        Ok(Self { path: link.join(name), _folder: None, _link: Some(private) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_made_once_and_the_operators_file_takes_precedence() {
        let data = tempfile::tempdir().unwrap();
        let own = Path::new("/etc/token");
        assert_eq!(token_file(data.path(), Some(own)).unwrap(), own);
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
        let made = token_file(data.path(), None).unwrap();
        let token = secret::read(&made).unwrap();
        assert_eq!(secret::read(&token_file(data.path(), None).unwrap()).unwrap(), token);
        assert_eq!(token.len(), 64);
    }

    #[tokio::test]
    async fn a_long_socket_path_works_without_proc() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("x".repeat(ADDRESS_BYTES_MAX));
        fs::create_dir(&data).unwrap();
        let _listener = listen(&data).unwrap();
        let short = ShortPath::through(&root.path().join("absent"), &data.join(SOCKET)).unwrap();
        let alias = short.path.clone();
        tokio::net::UnixStream::connect(&alias).await.unwrap();
        drop(short);
        assert!(!alias.exists());
        assert!(data.join(SOCKET).exists());
    }

    #[tokio::test]
    async fn the_socket_is_for_its_owner_alone_and_replaces_an_old_one() {
        let folder = tempfile::tempdir().unwrap();
        for data in [folder.path().to_owned(), folder.path().join("x".repeat(120))] {
            fs::create_dir_all(&data).unwrap();
            drop(listen(&data).unwrap());
            let listener = listen(&data).unwrap();
            assert_eq!(fs::metadata(data.join(SOCKET)).unwrap().permissions().mode() & 0o777, 0o600);
            let short = ShortPath::of(&data.join(SOCKET)).unwrap();
            let (connected, accepted) = tokio::join!(tokio::net::UnixStream::connect(&short.path), listener.accept());
            assert!(connected.is_ok() && accepted.is_ok());
        }
    }
}
