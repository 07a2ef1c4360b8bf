//! A minimal init for running as PID 1: starts the program as a child, forwards signals, and reaps orphans.
//!
//! ```text
//!   PID 1: this process, reaps every process that ends
//!     \_ datad-gossip serve ...      waits for its own children only
//!         \_ git; if it is killed, its own children become children of PID 1
//! ```
//!
//! Orphans are reparented to PID 1 and remain zombies until it waits for them. The node cannot do that itself: waiting
//! for any child would steal the exit statuses of its own subprocesses from tokio.

use std::{
    io,
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use super::output;

/// The signals that are forwarded to the child.
const FORWARDED: [Signal; 6] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];
/// Capacity of the signal queue.
const SIGNALS_MAX: usize = 16;
/// Shells report death by signal as this value plus the signal number.
const SIGNAL_EXIT_BASE: u8 = 128;

/// Returns whether this process is PID 1.
pub(crate) fn is_needed() -> bool {
    getpid() == Pid::INIT
}

/// Runs the program as a child with the same arguments, and exits with its status.
pub(crate) fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(run())) {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            output::stderr_line(&format!("error: cannot run as PID 1: {error}"));
            ExitCode::FAILURE
        }
    }
}

async fn run() -> io::Result<u8> {
    let mut ended = signal(SignalKind::child())?;
    let (sender, mut signals) = mpsc::channel(SIGNALS_MAX);
    for forwarded in FORWARDED {
        let mut incoming = signal(SignalKind::from_raw(forwarded.as_raw()))?;
        let sender = sender.clone();
        tokio::spawn(async move {
            while incoming.recv().await.is_some() {
                let _ = sender.send(forwarded).await;
            }
        });
    }
    let mut arguments = std::env::args_os();
    let mut command = Command::new(std::env::current_exe()?);
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    // Use a separate process group, or the child would get terminal signals twice.
    let child = command.args(arguments).process_group(0).spawn()?;
    let program = Pid::from_child(&child);
    loop {
        tokio::select! {
            _ = ended.recv() => {
                if let Some(status) = reap(program)? {
                    return Ok(status);
                }
            }
            Some(signal) = signals.recv() => drop(kill_process(program, signal)),
        }
    }
}

/// Reaps all processes that have ended. Returns the status of `program` if it is among them.
fn reap(program: Pid) -> io::Result<Option<u8>> {
    while let Some((id, status)) = wait(WaitOptions::NOHANG)? {
        if id == program {
            let code = status.exit_status().map(|code| u8::try_from(code).unwrap_or(u8::MAX));
            let signal = status
                .terminating_signal()
                .map(|signal| u8::try_from(signal).map_or(u8::MAX, |s| SIGNAL_EXIT_BASE + s));
            return Ok(code.or(signal).or(Some(1)));
        }
    }
    Ok(None)
}
