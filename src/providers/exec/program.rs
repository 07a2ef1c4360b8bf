//! Calling the program.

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

/// Short calls at once: whether a key is there, and what it is.
const SHORT_CALLS_MAX: usize = 16;
/// How many of these requests of clients cause at once. The node itself always has some.
const SHORT_CALLS_FOR_CLIENTS: usize = 12;
/// How long such a call may take: one that hangs would keep its place for ever.
const SHORT_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// What is kept of each output. An answer is a few lines, and of a complaint the end matters.
const OUTPUT_BYTES_KEPT: usize = 16 << 10;
/// What is read at once.
const PART_BYTES: usize = 8 << 10;
/// The variables of this process that begin so are not for others: some are secrets.
const OWN_VARIABLES: &str = "DATAD_";

/// The program, and where it runs.
#[derive(Debug)]
pub(super) struct Program {
    path: PathBuf,
    folder: PathBuf,
    supervisor: Option<Supervisor>,
    turns: Semaphore,
    clients: FairQueue,
}

/// How a call ended.
#[derive(Debug)]
pub(super) struct Ended {
    /// The exit status; `None`: a signal ended it.
    pub(super) status: Option<i32>,
    output: String,
    complaint: String,
}

impl Ended {
    /// The value in the line `NAME VALUE` of the output.
    pub(super) fn said(&self, name: &str) -> Option<&str> {
        self.output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).map(str::trim)
    }

    /// Why it failed: the last line of its complaints, or how it ended.
    pub(super) fn reason(&self) -> String {
        let last = self.complaint.lines().map(str::trim).rfind(|line| !line.is_empty());
        let status = || self.status.map_or("a signal".to_owned(), |status| format!("status {status}"));
        last.map_or_else(|| format!("the program ended with {}", status()), str::to_owned)
    }
}

impl Program {
    pub(super) fn new(config: &ExecConfig, folder: PathBuf) -> Result<Self, ExecError> {
        let wrong = |reason: String| ExecError::Program { program: config.program.clone(), reason };
        let path = found(&config.program).map_err(wrong)?;
        let supervisor = config.supervisor.clone().map(Supervisor::new).transpose();
        let supervisor = supervisor.map_err(|error| wrong(error.to_string()))?;
        let (turns, clients) = (Semaphore::new(SHORT_CALLS_MAX), FairQueue::new(SHORT_CALLS_FOR_CLIENTS));
        Ok(Self { path, folder, supervisor, turns, clients })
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

    /// Calls the program and waits for its end; `heard` gets the length of what it prints. Dropping the future kills
    /// it, with all that it started.
    ///
    /// # Errors
    /// It cannot be run.
    pub(super) async fn call(
        &self,
        command: &str,
        key: &Key,
        variables: &[(&str, String)],
        heard: impl Fn(usize),
    ) -> io::Result<Ended> {
        let mut group = self.start(command, Some(key), variables)?;
        let stdout = group.child.stdout.take().expect("it is piped");
        let stderr = group.child.stderr.take().expect("it is piped");
        let (output, complaint, status) =
            tokio::try_join!(end_of(stdout, &heard), end_of(stderr, &heard), group.wait())?;
        Ok(Ended { status: status.code(), output, complaint })
    }

    /// A short call, one of few at a time.
    ///
    /// # Errors
    /// It cannot be run.
    pub(super) async fn ask(&self, command: &str, key: &Key) -> io::Result<Ended> {
        let _turn = self.turns.acquire().await.map_err(io::Error::other)?;
        let ended = tokio::time::timeout(SHORT_CALL_TIMEOUT, self.call(command, key, &[], |_| ())).await;
        ended.unwrap_or_else(|_| Err(io::Error::other(format!("`{command}` has not ended within a minute"))))
    }

    /// A short call for a request of `client`, which leaves turns to others.
    ///
    /// # Errors
    /// It cannot be run, or this client alone has too many.
    pub(super) async fn ask_for(
        &self,
        client: Option<HeaderValue>,
        command: &str,
        key: &Key,
    ) -> Result<Ended, ServeError> {
        let _turn = self.clients.take(Requester { client, key_dir: key.as_str().into() }).await?;
        Ok(self.ask(command, key).await?)
    }

    /// The keys that the program prints, as it does. The last item is an error if it fails.
    pub(super) fn keys(&self) -> impl stream::Stream<Item = Result<Key, ProviderError>> + Send + '_ {
        let lines = async move {
            let mut group = self.start("keys", None, &[])?;
            let stdout = group.child.stdout.take().expect("it is piped");
            let mut stderr = group.child.stderr.take().expect("it is piped");
            // Nobody waits for its complaints, and a full pipe would stop it.
            let complaints = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
                let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
            }));
            Ok::<_, ProviderError>((BufReader::new(stdout), group, complaints))
        };
        let each = |started: Result<(BufReader<_>, Group, _), ProviderError>| match started {
            Err(error) => stream::once(std::future::ready(Err(error))).left_stream(),
            Ok(started) => stream::unfold(Some(started), |started| async {
                let (mut stdout, mut group, complaints) = started?;
                match line(&mut stdout).await {
                    Ok(Some(line)) => Some((line, Some((stdout, group, complaints)))),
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

/// The next key; `None` at the end of the output.
async fn line(output: &mut (impl AsyncBufReadExt + Unpin)) -> io::Result<Option<Result<Key, ProviderError>>> {
    let (mut line, most) = (Vec::new(), KEY_BYTES_MAX + 1);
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
async fn end_of(mut output: impl AsyncRead + Unpin, heard: impl Fn(usize)) -> io::Result<String> {
    let (mut kept, mut part) = (Vec::new(), vec![0; PART_BYTES]);
    loop {
        let read = output.read(&mut part).await?;
        if read == 0 {
            return Ok(String::from_utf8_lossy(&kept).into_owned());
        }
        heard(read);
        kept.extend_from_slice(&part[..read]);
        kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES_KEPT));
    }
}

/// The absolute path of `program`, which runs in another folder than this process.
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
    place.ok_or_else(|| "there is none with this name in PATH; write ./NAME for one in this folder".to_owned())
}
