//! A PostgreSQL server for one test, on a socket in a temporary folder. A benchmark uses it too.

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
}

impl Postgres {
    pub(crate) fn start() -> Self {
        let versions = std::fs::read_dir("/usr/lib/postgresql").expect("tests/run installs PostgreSQL");
        let programs = versions
            .map(|entry| entry.unwrap().path().join("bin"))
            .filter(|folder| folder.join("initdb").exists())
            .max()
            .unwrap();
        let server = Self { folder: tempfile::tempdir_in("/tmp").unwrap(), programs };
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(server.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        server.run("initdb", &["--no-sync", "--auth=trust", "--username=test", "--encoding=UTF8", "--no-locale"]);
        server.run("pg_ctl", &["start", "--log=log", "-o", &format!("-h '' -k {}", server.path().display())]);
        server
    }

    pub(crate) fn url(&self) -> String {
        format!("host={} user=test dbname=postgres", self.path().display())
    }

    /// Ends the server without a checkpoint, and waits until it has recovered.
    pub(crate) fn crash(&self) {
        self.run("pg_ctl", &["restart", "--log=log", "--mode=immediate"]);
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn run(&self, program: &str, arguments: &[&str]) {
        let mut command = Command::new(self.programs.join(program));
        command.args(arguments).env_clear().env("PGDATA", self.path().join("data")).current_dir(self.path());
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        let output = command.output().unwrap();
        assert!(output.status.success() || std::thread::panicking(), "{program}: {output:?}");
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.run("pg_ctl", &["stop", "--mode=immediate"]);
    }
}
