//! The internal command `datad-gossip child LIFELINE -- PROGRAM ARGUMENTS`. It runs a subprocess for a node, in a
//! separate process group, and kills that group when the node exits, even by SIGKILL.
//!
//! ```text
//!   node --holds the write end of a pipe-->    LIFELINE, the descriptor of the read end
//!     \_ datad-gossip child ...                waits for the program to exit or the pipe to close
//!         \_ git fetch                         all in one process group
//!             \_ git-remote-https, index-pack
//! ```
//!
//! `PR_SET_PDEATHSIG` is not enough: it is tied to the spawning thread and does not reach grandchildren. This process
//! also sets the resource limits that the program inherits.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Read},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Command, ExitCode, ExitStatus},
};

use datad_gossip::internal::git::limit_supervisor;
use rustix::process::{Signal, getpgrp, getpid, kill_process, kill_process_group};

use super::output;

/// The subcommand's name.
pub(crate) const NAME: &str = "child";

/// The exit status that shells use when a program cannot be started.
const CANNOT_START: u8 = 127;

/// Runs the program in `arguments`, and exits with its status.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let lifeline = arguments.next();
    let dashes = arguments.next();
    let program = arguments.next();
    let (Some(lifeline), Some(program)) = (lifeline, program.filter(|_| dashes.is_some_and(|dashes| dashes == "--")))
    else {
        output::stderr_line("error: this command is for internal use");
        return ExitCode::from(2);
    };
    // Otherwise `ps` would show `exe`, from `/proc/self/exe`.
    let _ = fs::write("/proc/self/comm", "datad-gossip");
    match run(&lifeline, Command::new(&program).args(arguments)) {
        Ok(status) => exit_like(status),
        Err(error) => {
            output::stderr_line(&format!("cannot run {}: {error}", program.display()));
            ExitCode::from(CANNOT_START)
        }
    }
}

/// Returns a path to this executable. With `/proc`, that survives an upgrade of its file.
pub(super) fn this_program() -> Option<PathBuf> {
    link_or_executable(Path::new("/proc/self/exe"))
}

fn link_or_executable(link: &Path) -> Option<PathBuf> {
    if link.exists() { Some(link.to_owned()) } else { std::env::current_exe().ok() }
}

fn run(lifeline: &OsString, program: &mut Command) -> io::Result<ExitStatus> {
    // If the node has already exited, the first read returns EOF.
    let mut lifeline = reopen(lifeline)?;
    limit_supervisor();
    let mut program = program.spawn()?;
    std::thread::Builder::new().spawn(move || {
        // Nothing is ever written to it.
        while lifeline.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {}
        let _ = kill_process_group(getpgrp(), Signal::KILL);
    })?;
    program.wait()
}

/// Opens an inherited descriptor by its number. A chroot may lack `/dev/fd`, and only Linux has `/proc`.
fn reopen(descriptor: &OsString) -> io::Result<File> {
    let open_in = |folder: &str| File::open(Path::new(folder).join(descriptor));
    open_in("/proc/self/fd").or_else(|_| open_in("/dev/fd")).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot open the pipe to the node in /proc/self/fd or /dev/fd: {error}"))
    })
}

/// Exits like the program did: with the same status, or by the same signal.
fn exit_like(status: ExitStatus) -> ExitCode {
    if let Some(signal) = status.signal().and_then(Signal::from_named_raw) {
        let _ = kill_process(getpid(), signal);
    }
    ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(CANNOT_START))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_supervisor_is_found_without_proc() {
        let empty = tempfile::tempdir().unwrap();
        assert!(link_or_executable(&empty.path().join("exe")).unwrap().is_file());
    }
}
