//! A PostgreSQL server for one test, on a socket in a temporary folder. A benchmark uses it too.
//! `POSTGRES_PROGRAMS` names the folder with the programs of another version than Debian's.

use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

/// The server refuses to run as root.
const NOBODY: u32 = 65_534;

pub(crate) struct Postgres {
    folder: tempfile::TempDir,
    programs: PathBuf,
    port: u16,
}

impl Postgres {
    pub(crate) fn start() -> Self {
        let server = Self::without_data(5432);
        server.create_data();
        server.listen("");
        server
    }

    /// Returns a server that has only its folder. The port is also part of the socket's name.
    pub(crate) fn without_data(port: u16) -> Self {
        let programs = std::env::var_os("POSTGRES_PROGRAMS").map_or_else(newest_installed, PathBuf::from);
        let server = Self { folder: tempfile::tempdir_in("/tmp").unwrap(), programs, port };
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(server.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        server
    }

    pub(crate) fn create_data(&self) {
        self.run("initdb", &["--no-sync", "--auth=trust", "--username=test", "--encoding=UTF8", "--no-locale"]);
    }

    /// Starts the server on its socket, and with TCP on `address` unless that is empty.
    pub(crate) fn listen(&self, address: &str) {
        let options = format!("-h '{address}' -p {} -k {}", self.port, self.path().display());
        self.run("pg_ctl", &["start", "--log=log", "-o", &options]);
    }

    pub(crate) fn url(&self) -> String {
        format!("host={} port={} user=test dbname=postgres", self.path().display(), self.port)
    }

    /// Ends the server without a checkpoint, and waits until it has recovered.
    pub(crate) fn crash(&self) {
        self.run("pg_ctl", &["restart", "--log=log", "--mode=immediate"]);
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path().join("log")).unwrap()).into_owned()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.path().join("data/postmaster.pid").exists()
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Runs one of the server's programs.
    pub(crate) fn run(&self, program: &str, arguments: &[&str]) {
        let output = self.command(&self.programs.join(program)).args(arguments).output().unwrap();
        assert!(output.status.success() || std::thread::panicking(), "{program}: {output:?}");
    }

    /// Returns a command that runs in the server's folder, as its user.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PGDATA", self.path().join("data")).current_dir(self.path());
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if self.is_running() {
            self.run("pg_ctl", &["stop", "--mode=immediate"]);
        }
    }
}

fn newest_installed() -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").expect("tests/run installs PostgreSQL");
    let folders = versions.map(|entry| entry.unwrap().path().join("bin"));
    folders.filter(|folder| folder.join("initdb").exists()).max().unwrap()
}
