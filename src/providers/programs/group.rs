//! Runs a program in its own process group.
//!
//! Programs start others: git runs `git-remote-https` and `index-pack`. Dropping a [`Group`] kills them all. If the
//! node itself is killed, the optional [`Supervisor`] does so instead.

use std::{
    io::{self, PipeReader, PipeWriter},
    os::{fd::AsRawFd, unix::process::ExitStatusExt},
    path::{Path, PathBuf},
    process::ExitStatus,
};

use rustix::{
    io::{FdFlags, fcntl_setfd},
    process::{Pid, Signal, kill_process_group},
};
use tokio::process::{Child, Command};

use super::limits;

/// A wrapper process that kills its process group when the node dies. See the `child` command.
#[derive(Debug)]
pub(crate) struct Supervisor {
    program: PathBuf,
    /// Inherited by every child. It reaches EOF when the node, which holds the only write end, dies.
    lifeline: PipeReader,
    _held: PipeWriter,
}

impl Supervisor {
    pub(crate) fn new(program: PathBuf) -> io::Result<Self> {
        let (lifeline, held) = io::pipe()?;
        fcntl_setfd(&lifeline, FdFlags::empty())?;
        Ok(Self { program, lifeline, _held: held })
    }

    /// Returns a command that runs `program` under the supervisor.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(&self.program);
        command.arg0("datad-gossip").arg("child").arg(self.lifeline.as_raw_fd().to_string()).arg("--").arg(program);
        command
    }
}

/// A process group. Dropping it kills its processes.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) child: Child,
    id: Option<Pid>,
}

impl Group {
    /// Starts `command` as the group leader.
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        let child = command.spawn()?;
        let id = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        if let Some(id) = id {
            limits::limit(id);
        }
        Ok(Self { child, id })
    }

    /// Sets the nice value of all its processes, relative to that of this one.
    #[cfg(feature = "git")]
    pub(crate) fn lower_priority(&self, niceness: i32) {
        let own = rustix::process::getpriority_process(None).unwrap_or(0);
        if let Some(id) = self.id
            && let Err(error) = rustix::process::setpriority_pgrp(Some(id), own + niceness)
        {
            tracing::debug!(%error, "cannot lower the priority of a program");
        }
    }

    /// Waits for the group leader to exit. Cancel safe.
    ///
    /// # Errors
    /// Its exit status is unavailable.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        // The process id may now be reused, unless children are still running.
        let id = self.id.take();
        if let Some(id) = id.filter(|_| status.signal().is_some()) {
            let _ = kill_process_group(id, Signal::KILL);
        }
        Ok(status)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            // It may have ended already.
            let _ = kill_process_group(id, Signal::KILL);
        }
    }
}
