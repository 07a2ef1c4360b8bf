//! Writes the access log from its own thread, so that a slow disk delays no request.

use std::{
    fs::File,
    io::{self, Write},
    os::{fd::AsFd, unix::fs::OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};

use tokio::sync::oneshot;
use tracing::warn;

/// About 40,000 lines may wait for the disk.
const BUFFER_BYTES_MAX: usize = 16 << 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// A file that gets one line of JSON for each data request; see [`GatewayBuilder::access_log`](crate::gateway::GatewayBuilder::access_log).
#[derive(Debug, Clone)]
pub struct AccessLog(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    queue: Arc<Queue>,
    commands: mpsc::Sender<Command>,
}

#[derive(Debug, Default)]
struct Queue {
    lines: Mutex<Vec<u8>>,
    dropped: AtomicU64,
}

enum Command {
    Reopen,
    Flush(oneshot::Sender<()>),
}

impl AccessLog {
    /// Opens a file for appending, or standard output for `-`. Blocks.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let queue = Arc::<Queue>::default();
        let (commands, received) = mpsc::channel();
        let writer = Writer { file: open(&path)?, path, queue: queue.clone(), torn: Vec::new() };
        std::thread::Builder::new().name("access-log".to_owned()).spawn(move || writer.run(&received))?;
        Ok(Self(Arc::new(Handle { queue, commands })))
    }

    /// Opens the path again, as after a rotation. If that fails, the old file stays in use.
    pub fn reopen(&self) {
        let _ = self.0.commands.send(Command::Reopen);
    }

    /// Waits until the lines of all finished requests are written. Cancel safe.
    pub async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        let _ = self.0.commands.send(Command::Flush(done));
        let _ = flushed.await;
    }

    /// Returns the number of lines that a slow or failing disk has cost.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.0.queue.dropped.load(Ordering::Relaxed)
    }

    pub(super) fn push(&self, line: &[u8]) {
        let mut lines = self.0.queue.lines.lock().expect("no panic under this lock");
        if lines.len() + line.len() <= BUFFER_BYTES_MAX {
            lines.extend_from_slice(line);
        } else {
            self.0.queue.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    if path == Path::new("-") {
        return Ok(io::stdout().as_fd().try_clone_to_owned()?.into());
    }
    File::options().create(true).append(true).mode(0o600).open(path)
}

struct Writer {
    path: PathBuf,
    file: File,
    queue: Arc<Queue>,
    /// The rest of the line at which a write has failed.
    torn: Vec<u8>,
}

impl Writer {
    fn run(mut self, commands: &mpsc::Receiver<Command>) {
        let mut batch = Vec::new();
        let mut reported = 0;
        loop {
            let command = commands.recv_timeout(WRITE_INTERVAL);
            std::mem::swap(&mut batch, &mut *self.queue.lines.lock().expect("no panic under this lock"));
            let error = self.write(&mut batch).err().map(tracing::field::display);
            let dropped = self.queue.dropped.load(Ordering::Relaxed);
            if dropped > 2 * reported {
                warn!(dropped, error, "the access log has lost lines, because its disk is slow or failing");
                reported = dropped;
            }
            match command {
                Ok(Command::Reopen) => match open(&self.path) {
                    Ok(file) => {
                        self.file = file;
                        self.torn = Vec::new();
                    }
                    Err(error) => {
                        warn!(path = ?self.path, %error, "cannot reopen the access log; writing to the old file")
                    }
                },
                Ok(Command::Flush(done)) => {
                    let _ = done.send(());
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Empties `batch`. The line at which it fails is completed later, so that the file stays valid.
    fn write(&mut self, batch: &mut Vec<u8>) -> io::Result<()> {
        batch.splice(..0, std::mem::take(&mut self.torn));
        let mut rest = &batch[..];
        let mut result = Ok(());
        while !rest.is_empty() && result.is_ok() {
            match self.file.write(rest) {
                Ok(0) => result = Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => result = Err(error),
            }
        }
        let mut unwritten = rest.split_inclusive(|byte| *byte == b'\n');
        self.torn = unwritten.next().unwrap_or_default().to_vec();
        self.queue.dropped.fetch_add(unwritten.count() as u64, Ordering::Relaxed);
        batch.clear();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Read, os::fd::AsRawFd};

    use super::*;

    #[test]
    fn a_blocked_file_costs_whole_lines_and_counts_them() {
        let (mut reader, writer) = io::pipe().unwrap();
        let log = AccessLog::open(format!("/proc/self/fd/{}", writer.as_raw_fd())).unwrap();
        let line = "x".repeat(999) + "\n";
        for _ in 0..50_000 {
            log.push(line.as_bytes());
        }
        let dropped = log.dropped() as usize;
        let mut written = String::new();
        drop((log, writer));
        reader.read_to_string(&mut written).unwrap();
        assert!(dropped > 0 && written == line.repeat(50_000 - dropped));
    }
}
