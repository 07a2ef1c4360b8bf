//! Output that tolerates closed pipes, where `println!` would panic.

use std::io::{self, Write};

use anyhow::Context;

/// Writes a line to standard output and flushes it. Exits quietly if the pipe is closed.
pub(crate) fn line(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        written => written.context("cannot write to standard output"),
    }
}

/// Writes a line to standard error, ignoring failures.
pub(crate) fn stderr_line(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}
