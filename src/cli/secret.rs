//! Secret files. They are created with mode 0600, and rejected if other users can access them.

use std::{
    fs,
    io::{Read, Write},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use anyhow::{Context, anyhow};
use datad_gossip::internal::syntax::{decode, lines};

/// The mode of secrets mounted by systemd and Kubernetes: read-only for owner and group.
const MOUNTED_MODE: u32 = 0o440;

/// Reads a secret, without its trailing newline.
///
/// # Errors
/// The file is unreadable, empty, or accessible to other users.
pub(crate) fn read(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let text = open(path)?.read_to_end(&mut bytes).and_then(|_| decode(&bytes));
    let text = text.map_err(|error| anyhow!("cannot read {}: {error}", path.display()))?;
    let secret = text.trim_end_matches(['\r', '\n']);
    anyhow::ensure!(!secret.trim().is_empty(), "the secret file {} is empty", path.display());
    Ok(secret.to_owned())
}

/// Reads a bearer token. A header has only one line, so a file with several may have comments beside the token.
///
/// # Errors
/// As [`read`], or the file has several tokens.
pub(crate) fn read_token(path: &Path) -> anyhow::Result<String> {
    let text = read(path)?;
    if !text.trim().contains('\n') {
        return Ok(text.trim().to_owned());
    }
    match &lines(&text).collect::<Vec<_>>()[..] {
        [line] => Ok(line.value()),
        [] => Err(anyhow!("the secret file {} has only comments", path.display())),
        [_, second, ..] => Err(anyhow!("{}:{}: expected only one token", path.display(), second.number())),
    }
}

/// Checks that a secret file is readable and private, without reading it.
pub(crate) fn check(path: &Path) -> anyhow::Result<()> {
    open(path).map(drop)
}

/// Opens the file and checks its mode. Pipes and terminals are exempt.
fn open(path: &Path) -> anyhow::Result<fs::File> {
    let shown = path.display();
    let open = || {
        let file = fs::File::open(path)?;
        let found = file.metadata()?;
        Ok::<_, std::io::Error>((file, found))
    };
    let (file, found) = open().map_err(|error| anyhow!("cannot read {shown}: {error}"))?;
    let mode = found.mode() & 0o777;
    anyhow::ensure!(
        !found.is_file() || mode & 0o077 == 0 || mode == MOUNTED_MODE,
        "the secret file {shown} is accessible to other users (mode {mode:04o}); run chmod 600 {shown}"
    );
    Ok(file)
}

/// Removes group access from a secret file inside the data folder. Kubernetes grants it to every file of a volume when
/// mounting it with `fsGroup`. Best effort: [`read`] rejects a file that is still exposed.
pub(crate) fn restore_mode(path: &Path, data: &Path) {
    if let (Ok(path), Ok(data)) = (path.canonicalize(), data.canonicalize())
        && path.starts_with(data)
        && fs::metadata(&path).is_ok_and(|file| file.is_file() && file.mode() & 0o077 == 0o060)
        && fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).is_ok()
    {
        tracing::info!(file = %path.display(), "removed group access from a secret file");
    }
}

/// Durably writes a secret to a new file with mode 0600.
///
/// # Errors
/// The file already exists or cannot be written.
pub(crate) fn create(path: &Path, secret: &str) -> anyhow::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let write = || {
        // Write a private temporary file, then rename it atomically.
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        writeln!(file, "{secret}")?;
        file.as_file().sync_all()?;
        file.persist_noclobber(path).map_err(|error| error.error)?;
        fs::File::open(folder)?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Generates 256 random bits, in hexadecimal.
#[expect(clippy::disallowed_methods, reason = "a secret comes from the operating system and nowhere else")]
pub(crate) fn fresh() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_for_its_owner_alone_and_overwrites_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        create(&path, "one").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(create(&path, "two").unwrap_err().to_string().contains("secret"));
        assert_eq!((read(&path).unwrap().as_str(), fs::read_dir(&folder).unwrap().count()), ("one", 1));
        assert_ne!(fresh(), fresh());
    }

    #[test]
    fn a_secret_that_others_can_read_is_refused_with_advice() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        create(&path, "one").unwrap();
        for mode in [0o640, 0o604, 0o644, 0o620] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let message = read(&path).unwrap_err().to_string();
            assert!(message.contains(&format!("chmod 600 {}", path.display())), "{message}");
            assert!(check(&path).is_err(), "{mode:o}");
        }
        for mode in [0o400, 0o440] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            check(&path).unwrap();
        }
    }

    #[test]
    fn an_empty_file_holds_no_secret() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        create(&path, "").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("empty"));
        assert!(read(&folder.path().join("none")).is_err());
    }
}
