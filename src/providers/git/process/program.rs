//! Runs git in a controlled environment. A process never outlives its caller.
//!
//! git reads one configuration file, written at startup, instead of the system's and the user's. Prompts and credential
//! helpers are off, and only the remote's protocol is allowed. Output is read completely, but only a bounded part is
//! kept.

use std::{
    ffi::{OsStr, OsString},
    future::ready,
    io,
    net::IpAddr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    pin::pin,
    process::ExitStatus,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, Span};
use url::Url;

use super::{
    progress::report_cpu_time,
    ssh::Ssh,
    stderr::classify,
    tools::{Process, Run, Running, Tools},
    usage,
};
use crate::{
    fs::Durable,
    provider::{UpdateError, header_names::SEC_PURPOSE, heartbeat::Heartbeat, is_shortage, tier::OriginCall},
    providers::{
        credentials::helper,
        git::{
            config::GitConfig,
            origin::template::{Remote, Scheme},
        },
        origin::{error::parse_url, proxy::Proxy},
        programs::Priority,
    },
    util::trace,
};

/// How much of the start of stdout is kept.
const STDOUT_BYTES_KEPT: usize = 8 << 10;
/// Longer lines are split. No reference name is this long.
const LINE_BYTES_MAX: u64 = 128 << 10;
/// How much of the end of stderr is kept.
pub(crate) const STDERR_BYTES_KEPT: usize = 16 << 10;

/// A cloneable handle for running git.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(crate) tools: Arc<dyn Tools>,
    settings: PathBuf,
    home: PathBuf,
    /// The system's CA certificates and the private ones, if any are configured.
    ca_bundle: Option<PathBuf>,
    ssh: Ssh,
    /// The number of running processes.
    running: Arc<AtomicU64>,
}

/// A process that is counted until it is dropped.
#[derive(Debug)]
struct Counted {
    process: Box<dyn Process>,
    running: Arc<AtomicU64>,
    _reports: Option<AbortOnDropHandle<()>>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.running.fetch_sub(1, Ordering::Relaxed);
    }
}

#[async_trait]
impl Process for Counted {
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.process.wait().await
    }

    fn group_id(&self) -> Option<u32> {
        self.process.group_id()
    }
}

impl Program {
    /// Writes git's configuration below `root`. Blocks.
    pub(crate) fn new(tools: Arc<dyn Tools>, durable: &Durable, root: &Path, config: &GitConfig) -> io::Result<Self> {
        let settings = root.join("gitconfig");
        let home = root.join("home");
        durable.system().create_folder(&home)?;
        durable.write_new(&settings, settings_text(config.stall).as_bytes())?;
        let path = root.join("ca-bundle.pem");
        let ca_bundle =
            config.credentials.ca().bundle().map(|pem| durable.write_new(&path, pem.as_bytes()).map(|()| path));
        let ssh = Ssh::new(config.ssh_config.as_deref());
        Ok(Self { tools, settings, home, ca_bundle: ca_bundle.transpose()?, ssh, running: Arc::default() })
    }

    /// Starts git.
    ///
    /// # Errors
    /// It cannot be started.
    pub(crate) fn start(&self, run: &Run) -> io::Result<Running> {
        self.start_for(run, None)
    }

    /// Like [`Self::start`], and reports git's progress to the request that waits for it.
    pub(crate) fn start_for(&self, run: &Run, heartbeat: Option<&Heartbeat>) -> io::Result<Running> {
        let Running { process, stdin, stdout, stderr } = self.tools.start(run)?;
        self.running.fetch_add(1, Ordering::Relaxed);
        let reports = process.group_id().zip(heartbeat).map(|(group, heartbeat)| usage::report(group, heartbeat));
        let process = Box::new(Counted { process, running: self.running.clone(), _reports: reports });
        Ok(Running { process, stdin, stdout, stderr })
    }

    /// The number of running processes.
    pub(crate) fn running(&self) -> u64 {
        self.running.load(Ordering::Relaxed)
    }

    /// Builds a git command that may only use `scheme`.
    pub(crate) fn command<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>, scheme: Option<Scheme>) -> Run {
        let protocols = match scheme {
            Some(Scheme::Http | Scheme::Https) => "http:https",
            Some(Scheme::Ssh) => "ssh",
            Some(Scheme::File) => "file",
            None => "none",
        };
        let arguments = args.into_iter().map(|argument| argument.as_ref().to_owned()).collect();
        let mut run = Run { arguments, ..Run::default() };
        run.set("LC_ALL", "C")
            .set("HOME", &self.home)
            .set("GIT_CONFIG_NOSYSTEM", "1")
            .set("GIT_CONFIG_GLOBAL", &self.settings)
            .set("GIT_TERMINAL_PROMPT", "0")
            // Syncing, cleanup and bundle copies rely on this format, whatever a newer git defaults to.
            .set("GIT_DEFAULT_REF_FORMAT", "files")
            .set("GIT_ALLOW_PROTOCOL", protocols);
        run
    }

    /// Builds a git command that connects to `remote`. Credentials go in the environment, which other users cannot
    /// read.
    pub(crate) fn to_remote<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>, remote: &Remote) -> Run {
        let mut run = self.command(args, Some(remote.scheme)).at_priority(remote.priority);
        run.is_proxied = remote.proxied && !remote.scheme.is_http();
        if remote.proxied
            && let Some(proxy) = Url::parse(&remote.url).ok().as_ref().and_then(Proxy::of)
        {
            run.set("all_proxy", proxy.as_str());
        }
        if let Some(bundle) = &self.ca_bundle {
            run.set("GIT_SSL_CAINFO", bundle).set("GIT_PROXY_SSL_CAINFO", bundle);
        }
        if remote.scheme == Scheme::Ssh {
            run.set("GIT_SSH_COMMAND", self.ssh.command(remote)).set("GIT_SSH_VARIANT", "ssh");
        }
        let mut settings = Vec::new();
        if let Some(authorization) = &remote.authorization {
            let value = OsStr::from_bytes(authorization.as_bytes());
            let header = [OsStr::new("Authorization: "), value].join(OsStr::new(""));
            settings.push((format!("http.{}.extraHeader", remote.origin), header));
        }
        let mut headers = HeaderMap::new();
        trace::pass_on(&Span::current(), &mut headers);
        if remote.scheme.is_http() {
            // git does not report the age of a response, so it must get a current one.
            OriginCall::annotate(&mut headers, Some(Duration::ZERO));
        }
        if remote.priority == Priority::Copy {
            headers.insert(SEC_PURPOSE, HeaderValue::from_static("prefetch"));
        }
        for (name, value) in &headers {
            let header = format!("{name}: {}", value.to_str().unwrap_or_default());
            settings.push((format!("http.{}.extraHeader", remote.origin), header.into()));
        }
        if let Ok(url) = Url::parse(&remote.origin)
            && let (Some(host), false) = (url.host_str(), remote.addresses.is_empty())
        {
            let port = url.port_or_known_default().unwrap_or_default();
            let addresses = remote.addresses.iter().map(|address| match address.ip() {
                IpAddr::V4(ip) => ip.to_string(),
                IpAddr::V6(ip) => format!("[{ip}]"),
            });
            let pinned = format!("{host}:{port}:{}", addresses.collect::<Vec<_>>().join(","));
            settings.push(("http.curloptResolve".to_owned(), pinned.into()));
        }
        configure(&mut run, settings);
        run
    }

    /// Builds a command that runs `SERVICE PATH ARGUMENT` where an ssh or local repository is. It is a git alias, so that it
    /// gets the environment, limits and cleanup of any git process.
    pub(crate) fn at_remote(&self, remote: &Remote, service: &str, argument: &str) -> Result<Run, UpdateError> {
        let mut alias = OsString::from("!");
        alias.push(self.ssh.service(remote, &parse_url(&remote.url)?, service, argument));
        let mut run = self.command(["--git-dir", "/dev/null", "at-remote"], None);
        configure(&mut run, vec![("alias.at-remote".to_owned(), alias)]);
        Ok(run)
    }

    /// Runs `git credential fill`.
    pub(crate) async fn fill_credential(self, call: helper::Call) -> Result<helper::Output, UpdateError> {
        let mut run = self.command(["credential", "fill"], None);
        // A helper may be a shell command with a secret in it.
        configure(&mut run, vec![("credential.helper".to_owned(), call.setting().into())]);
        let Outcome { stdout, stderr, .. } = self.run_with_input(run, call.input().into()).await?;
        Ok(helper::Output { stdout, stderr })
    }

    /// Runs git to completion. Dropping the future kills it.
    ///
    /// # Errors
    /// git cannot be started. Its exit status is in the outcome.
    pub(crate) async fn run(&self, run: Run) -> Result<Outcome, UpdateError> {
        self.run_streaming(run, |_| {}).await
    }

    /// Like [`Self::run`], and passes each line of stdout to `on_line`.
    pub(crate) async fn run_streaming(
        &self,
        run: Run,
        mut on_line: impl FnMut(&[u8]) + Send,
    ) -> Result<Outcome, UpdateError> {
        let span = trace::span_within!("git", command = ?run.arguments.first());
        self.execute(run, stream::empty(), &mut on_line).instrument(span).await
    }

    /// Like [`Self::run`], with `input` on stdin.
    pub(crate) async fn run_with_input(&self, run: Run, input: Bytes) -> Result<Outcome, UpdateError> {
        self.feed(run, stream::once(ready(Ok(input)))).await
    }

    /// Like [`Self::run_streaming`], with `input` on stdin.
    pub(crate) async fn pipe(
        &self,
        run: Run,
        input: Bytes,
        mut on_line: impl FnMut(&[u8]) + Send,
    ) -> Result<Outcome, UpdateError> {
        self.execute(Run { has_input: true, ..run }, stream::once(ready(Ok(input))), &mut on_line).await
    }

    /// Like [`Self::run`], and streams `input` to stdin.
    ///
    /// # Errors
    /// git cannot be started, or `input` failed.
    pub(crate) async fn feed(
        &self,
        mut run: Run,
        input: impl Stream<Item = Result<Bytes, UpdateError>> + Send,
    ) -> Result<Outcome, UpdateError> {
        run.has_input = true;
        let span = trace::span_within!("git", command = ?run.arguments.first());
        self.execute(run, input, &mut |_| {}).instrument(span).await
    }

    async fn execute(
        &self,
        run: Run,
        input: impl Stream<Item = Result<Bytes, UpdateError>> + Send,
        on_line: OnLine<'_>,
    ) -> Result<Outcome, UpdateError> {
        let spawn_error = |error: io::Error| {
            let is_transient = is_shortage(&error);
            let reason = format!("cannot run git: {error}");
            if is_transient { UpdateError::Unavailable(reason) } else { UpdateError::Failed(reason) }
        };
        let Running { mut process, stdin, stdout, stderr } = self.start(&run).map_err(spawn_error)?;
        let write = async move {
            let (Some(mut stdin), mut input) = (stdin, pin!(input)) else { return Ok(()) };
            while let Some(chunk) = input.try_next().await? {
                if stdin.write_all(&chunk).await.is_err() {
                    // The exit status tells why git stopped reading.
                    break;
                }
            }
            let _ = stdin.shutdown().await;
            Ok::<_, UpdateError>(())
        };
        let exit = async {
            let group = process.group_id();
            tokio::select! {
                biased;
                status = process.wait() => status,
                never = report_cpu_time(group) => never,
            }
        };
        let (written, out, stderr, status) = tokio::join!(write, read_stdout(stdout, on_line), tail(stderr), exit);
        written?;
        let stdout = out.map_err(spawn_error)?;
        Ok(Outcome { success: status.map_err(spawn_error)?.success(), stdout, stderr })
    }
}

/// Passes settings for one run in the environment.
pub(crate) fn configure(run: &mut Run, settings: Vec<(String, OsString)>) {
    run.set("GIT_CONFIG_COUNT", settings.len().to_string());
    for (number, (name, value)) in settings.into_iter().enumerate() {
        run.set(format!("GIT_CONFIG_KEY_{number}"), name).set(format!("GIT_CONFIG_VALUE_{number}"), value);
    }
}

fn settings_text(stall: Duration) -> String {
    let seconds = stall.as_secs().max(1);
    // Objects are hashed and checked for connectivity on arrival. transfer.fsckObjects stays off, because many
    // well-known repositories violate its rules.
    format!(
        "# Written at every start; changes are lost.\n\
         [core]\n\tfsync = all\n\tfsyncMethod = fsync\n\thooksPath = /dev/null\n\
         [safe]\n\tdirectory = *\n\
         [init]\n\tdefaultBranch = main\n\tdefaultRefFormat = files\n\
         [gc]\n\tauto = 0\n[maintenance]\n\tauto = false\n\
         [fetch]\n\tunpackLimit = 1\n\tfsckObjects = false\n\
         [transfer]\n\tfsckObjects = false\n\tbundleURI = false\n\
         [uploadpack]\n\tallowFilter = true\n\tallowAnySHA1InWant = true\n\
         [credential]\n\thelper =\n\
         [protocol]\n\tallow = never\n[protocol \"ext\"]\n\tallow = never\n\
         [http]\n\tfollowRedirects = false\n\treceivepack = false\n\tlowSpeedLimit = 1\n\tlowSpeedTime = {seconds}\n"
    )
}

/// The result of a git process. Its output may contain secrets.
pub(crate) struct Outcome {
    pub(crate) success: bool,
    /// The beginning of its standard output.
    pub(crate) stdout: String,
    /// The end of its standard error.
    pub(crate) stderr: String,
}

impl Outcome {
    /// Returns the output of a command that contacts no remote, so that a failure is this node's own.
    pub(crate) fn local_output(self) -> Result<String, UpdateError> {
        if self.success {
            Ok(self.stdout.trim().to_owned())
        } else {
            Err(UpdateError::Failed(self.stderr.trim().to_owned()))
        }
    }

    /// Turns a non-zero exit status into an error.
    pub(crate) fn checked(self) -> Result<Self, UpdateError> {
        if self.success { Ok(self) } else { Err(classify(&self.stderr)) }
    }
}

type OnLine<'a> = &'a mut (dyn FnMut(&[u8]) + Send);

/// Passes each line to `on_line`, and returns the first [`STDOUT_BYTES_KEPT`] bytes.
async fn read_stdout(stdout: impl AsyncRead + Unpin, on_line: OnLine<'_>) -> io::Result<String> {
    let mut stdout = BufReader::new(stdout);
    let mut kept = Vec::new();
    let mut line = Vec::new();
    while (&mut stdout).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? > 0 {
        on_line(&line);
        kept.extend(line.drain(..).take(STDOUT_BYTES_KEPT - kept.len()));
    }
    Ok(String::from_utf8_lossy(&kept).into_owned())
}

/// Reads a stream to its end, and returns the last [`STDERR_BYTES_KEPT`] bytes.
pub(crate) async fn tail(mut from: impl AsyncRead + Unpin) -> String {
    let mut kept = Vec::new();
    let mut buffer = vec![0; 4 << 10];
    while let Ok(read) = from.read(&mut buffer).await
        && read > 0
    {
        kept.extend_from_slice(&buffer[..read]);
        let surplus = kept.len().saturating_sub(STDERR_BYTES_KEPT);
        kept.drain(..surplus);
    }
    String::from_utf8_lossy(&kept).into_owned()
}
