//! Runs the external program.

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use futures::{StreamExt, stream};
use http::HeaderValue;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    process::Command,
    sync::Semaphore,
};

use super::config::{ExecConfig, ExecError};
use crate::{
    key::{KEY_BYTES_MAX, Key},
    provider::{ProviderError, ServeError},
    providers::programs::{FairQueue, Group, Requester, Supervisor},
};

/// The concurrency limit for short calls, such as `has` and `describe`.
const SHORT_CALLS_MAX: usize = 16;
/// The share of that limit that client requests may use. The rest is reserved for the node.
const SHORT_CALLS_FOR_CLIENTS: usize = 12;
/// Keeps a hanging call from holding its permit forever.
const SHORT_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of the end of stdout and of stderr is kept.
const OUTPUT_BYTES_KEPT: usize = 16 << 10;
/// The size of the read buffer.
const PART_BYTES: usize = 8 << 10;
/// Variables with this prefix are withheld from the program, because some are secrets.
const OWN_VARIABLES: &str = "DATAD_";

/// The program and its working directory.
#[derive(Debug)]
pub(super) struct Program {
    path: PathBuf,
    folder: PathBuf,
    supervisor: Option<Supervisor>,
    permits: Semaphore,
    clients: FairQueue,
}

/// The result of a call.
#[derive(Debug)]
pub(super) struct Exit {
    /// The exit status, or `None` after a signal.
    pub(super) status: Option<i32>,
    output: String,
    errors: String,
}

impl Exit {
    /// Returns the value in the line `NAME VALUE` of the output.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).map(str::trim)
    }

    /// Returns the last line of stderr, or else the exit status.
    pub(super) fn reason(&self) -> String {
        let last = self.errors.lines().map(str::trim).rfind(|line| !line.is_empty());
        let status = || self.status.map_or("a signal".to_owned(), |status| format!("status {status}"));
        last.map_or_else(|| format!("the program ended with {}", status()), str::to_owned)
    }
}

impl Program {
    pub(super) fn new(config: &ExecConfig, folder: PathBuf) -> Result<Self, ExecError> {
        let invalid = |reason: String| ExecError::Program { program: config.program.clone(), reason };
        let path = found(&config.program).map_err(invalid)?;
        let supervisor = config.supervisor.clone().map(Supervisor::new).transpose();
        let supervisor = supervisor.map_err(|error| invalid(error.to_string()))?;
        let permits = Semaphore::new(SHORT_CALLS_MAX);
        let clients = FairQueue::new(SHORT_CALLS_FOR_CLIENTS);
        Ok(Self { path, folder, supervisor, permits, clients })
    }

    fn start(&self, command: &str, key: Option<&Key>, variables: &[(&str, String)]) -> io::Result<Group> {
        let mut process = match &self.supervisor {
            Some(supervisor) => supervisor.command(&self.path),
            None => Command::new(&self.path),
        };
        process.arg(command).args(key.map(Key::as_str)).current_dir(&self.folder);
        for (name, _) in
            env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(OWN_VARIABLES.as_bytes()))
        {
            process.env_remove(name);
        }
        process.envs(variables.iter().map(|(name, value)| (name, value)));
        process.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).kill_on_drop(true);
        Group::spawn(&mut process)
    }

    /// Runs the program to completion, and reports the length of its output to `on_output`. Dropping the future kills
    /// its process group.
    ///
    /// # Errors
    /// It cannot be run.
    pub(super) async fn call(
        &self,
        command: &str,
        key: &Key,
        variables: &[(&str, String)],
        on_output: impl Fn(usize),
    ) -> io::Result<Exit> {
        let mut group = self.start(command, Some(key), variables)?;
        let stdout = group.child.stdout.take().expect("it is piped");
        let stderr = group.child.stderr.take().expect("it is piped");
        let (output, errors, status) =
            tokio::try_join!(read_tail(stdout, &on_output), read_tail(stderr, &on_output), group.wait())?;
        Ok(Exit { status: status.code(), output, errors })
    }

    /// Runs a short call, within the concurrency limit and the timeout.
    ///
    /// # Errors
    /// It cannot be run.
    pub(super) async fn short_call(&self, command: &str, key: &Key) -> io::Result<Exit> {
        let _permit = self.permits.acquire().await.map_err(io::Error::other)?;
        let exit = tokio::time::timeout(SHORT_CALL_TIMEOUT, self.call(command, key, &[], |_| ())).await;
        exit.unwrap_or_else(|_| Err(io::Error::other(format!("`{command}` timed out after {SHORT_CALL_TIMEOUT:?}"))))
    }

    /// Runs a short call for `client`, queued fairly among clients.
    ///
    /// # Errors
    /// The program cannot be run, or this client has too many calls.
    pub(super) async fn short_call_for(
        &self,
        client: Option<HeaderValue>,
        command: &str,
        key: &Key,
    ) -> Result<Exit, ServeError> {
        let _permit = self.clients.take(Requester { client, key_dir: key.as_str().into() }).await?;
        Ok(self.short_call(command, key).await?)
    }

    /// Streams the keys that the program prints. If it fails, the last item is an error.
    pub(super) fn keys(&self) -> impl stream::Stream<Item = Result<Key, ProviderError>> + Send + '_ {
        let lines = async move {
            let mut group = self.start("keys", None, &[])?;
            let stdout = group.child.stdout.take().expect("it is piped");
            let mut stderr = group.child.stderr.take().expect("it is piped");
            // Drain stderr, because a full pipe would block the program.
            let drain = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
                let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
            }));
            Ok::<_, ProviderError>((BufReader::new(stdout), group, drain))
        };
        let each = |started: Result<(BufReader<_>, Group, _), ProviderError>| match started {
            Err(error) => stream::once(std::future::ready(Err(error))).left_stream(),
            Ok(started) => stream::unfold(Some(started), |started| async {
                let (mut stdout, mut group, drain) = started?;
                match line(&mut stdout).await {
                    Ok(Some(line)) => Some((line, Some((stdout, group, drain)))),
                    Ok(None) => match group.wait().await {
                        Ok(status) if status.success() => None,
                        Ok(status) => Some((Err(ProviderError::new(format!("`keys` ended with {status}"))), None)),
                        Err(error) => Some((Err(error.into()), None)),
                    },
                    Err(error) => Some((Err(error.into()), None)),
                }
            })
            .right_stream(),
        };
        stream::once(lines).flat_map(each)
    }
}

/// Returns the next key, or `None` at the end of the output.
async fn line(output: &mut (impl AsyncBufReadExt + Unpin)) -> io::Result<Option<Result<Key, ProviderError>>> {
    let mut line = Vec::new();
    let most = KEY_BYTES_MAX + 1;
    if output.take(most as u64).read_until(b'\n', &mut line).await? == 0 {
        return Ok(None);
    }
    if line.len() == most && !line.ends_with(b"\n") {
        return Err(io::Error::other(format!("a line of `keys` is longer than {KEY_BYTES_MAX} bytes")));
    }
    let text = String::from_utf8_lossy(&line);
    let text = text.trim_end_matches(['\r', '\n']);
    Ok(Some(Key::new(text).map_err(|error| ProviderError::new(format!("`keys` printed {text:?}: {error}")))))
}

/// Reads `output` to its end, and keeps the last part.
async fn read_tail(mut output: impl AsyncRead + Unpin, on_output: impl Fn(usize)) -> io::Result<String> {
    let mut kept = Vec::new();
    let mut part = vec![0; PART_BYTES];
    loop {
        let read = output.read(&mut part).await?;
        if read == 0 {
            return Ok(String::from_utf8_lossy(&kept).into_owned());
        }
        on_output(read);
        kept.extend_from_slice(&part[..read]);
        kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES_KEPT));
    }
}

/// Resolves `program` to an absolute path, because it runs in another working directory.
fn found(program: &Path) -> Result<PathBuf, String> {
    let may_run =
        |path: &PathBuf| path.metadata().is_ok_and(|about| about.is_file() && about.permissions().mode() & 0o111 != 0);
    if program.components().count() > 1 || program.is_absolute() {
        let path = std::path::absolute(program).map_err(|error| error.to_string())?;
        path.metadata().map_err(|error| error.to_string())?;
        return Some(path).filter(may_run).ok_or_else(|| "it is not executable (chmod +x)".to_owned());
    }
    let places = env::var_os("PATH").unwrap_or_default();
    let place = env::split_paths(OsStr::new(&places)).map(|place| place.join(program)).find(may_run);
    place.ok_or_else(|| "not found in PATH; use ./NAME for a program in the current directory".to_owned())
}
