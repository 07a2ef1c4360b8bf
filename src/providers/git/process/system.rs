//! The real implementation of [`Tools`]: the installed git, the loopback interface and an HTTP client.

use std::{
    ffi::OsString,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use tokio::process::Command;

use super::{
    tools::{Process, Run, Running, Tools, Usage},
    usage,
    version::GitVersion,
};
use crate::{
    provider::Body,
    providers::{
        git::config::{GitConfig, GitError},
        origin::{
            pool::Pool,
            transport::{Reach, Transport},
        },
        programs::{Group, Port, Supervisor, listen},
    },
};

/// The environment variables that git always inherits.
const INHERITED: &[&str] = &[
    "PATH",
    "TMPDIR",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
    "GIT_SSL_CAPATH",
    "GIT_PROXY_SSL_CAINFO",
    "GIT_EXEC_PATH",
];
/// git's CA variables default to those that the node's own HTTP client reads.
const CA_DEFAULTS: [(&str, &str); 3] = [
    ("GIT_PROXY_SSL_CAINFO", "SSL_CERT_FILE"),
    ("GIT_SSL_CAINFO", "SSL_CERT_FILE"),
    ("GIT_SSL_CAPATH", "SSL_CERT_DIR"),
];
/// The variables that git inherits for ssh: its agent, and the proxies that a `ProxyCommand` may use.
const INHERITED_FOR_ORIGINS: &[&str] =
    &["SSH_AUTH_SOCK", "http_proxy", "https_proxy", "all_proxy", "no_proxy", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];
/// Idle connections to each host. Clients may name many hosts.
const IDLE_MAX: usize = 8;

/// The installed git.
#[derive(Debug)]
pub(crate) struct System {
    program: PathBuf,
    supervisor: Option<Supervisor>,
    connections: Pool,
}

impl System {
    /// Checks that git is recent enough, and has the helper programs that some distributions package separately. Blocks.
    ///
    /// # Errors
    /// A check fails, or the pipe to the supervisor cannot be created.
    pub(crate) fn new(config: &GitConfig, speaks_http: bool) -> Result<Self, GitError> {
        let failed = |error| GitError::Program { program: config.program.clone(), error };
        check_version(&query(&config.program, "--version").map_err(failed)?)?;
        let folder = PathBuf::from(query(&config.program, "--exec-path").map_err(failed)?);
        let parts = [("git-http-backend", true), ("git-remote-https", speaks_http)];
        if let Some((part, _)) = parts.into_iter().find(|(part, needed)| *needed && !folder.join(part).exists()) {
            return Err(GitError::Incomplete { part, folder });
        }
        let supervisor = config.supervisor.clone().map(Supervisor::new).transpose().map_err(failed)?;
        let connections = Pool::new(config.credentials.ca(), IDLE_MAX);
        Ok(Self { program: config.program.clone(), supervisor, connections })
    }
}

#[async_trait]
impl Tools for System {
    fn start(&self, run: &Run) -> io::Result<Running> {
        let mut command = match &self.supervisor {
            Some(supervisor) => supervisor.command(&self.program),
            None => Command::new(&self.program),
        };
        command.args(&run.arguments).env_clear();
        command.envs(CA_DEFAULTS.iter().filter_map(|(name, from)| Some((name, std::env::var_os(from)?))));
        command.envs(inherited(INHERITED));
        if run.is_proxied {
            command.envs(inherited(INHERITED_FOR_ORIGINS));
        }
        command
            .envs(&run.variables)
            .stdin(if run.has_input { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        let mut group = Group::spawn(&mut command)?;
        if let Some(niceness) = run.niceness() {
            group.lower_priority(niceness);
        }
        let stdin = group.child.stdin.take();
        let stdout = group.child.stdout.take().expect("it is piped");
        let stderr = group.child.stderr.take().expect("it is piped");
        Ok(Running {
            process: Box::new(group),
            stdin: stdin.map(|stdin| Box::pin(stdin) as _),
            stdout: Box::pin(stdout),
            stderr: Box::pin(stderr),
        })
    }

    fn usage(&self, repository: &Path) -> Usage {
        usage::of(repository).unwrap_or_default()
    }

    async fn listen(&self) -> io::Result<Box<dyn Port>> {
        listen().await
    }

    async fn ask(&self, mut request: Request<Bytes>, addresses: &[SocketAddr]) -> Result<Response<Body>, String> {
        // Some forges serve the smart protocol only to user agents that start with `git/`.
        request.headers_mut().entry(header::USER_AGENT).or_insert(HeaderValue::from_static("git/2 (datad-gossip)"));
        request.extensions_mut().insert(Reach::pinned(addresses));
        self.connections.send(request).await.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Process for Group {
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        Self::wait(self).await
    }

    fn group_id(&self) -> Option<u32> {
        self.child.id()
    }
}

fn query(program: &Path, option: &str) -> io::Result<String> {
    let output = std::process::Command::new(program).arg(option).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{option} failed with {}", output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn check_version(output: &str) -> Result<(), GitError> {
    match GitVersion::parse(output) {
        Some(found) if found < GitVersion::MINIMUM => return Err(GitError::TooOld { found }),
        Some(found) => {
            for feature in found.missing_features() {
                tracing::warn!("git {found} lacks {feature}; upgrade to git {} or later", GitVersion::RECOMMENDED);
            }
        }
        None => tracing::warn!(output, "cannot determine git's version; {} or later is required", GitVersion::MINIMUM),
    }
    Ok(())
}

/// Returns the variables among `names` that are set.
fn inherited(names: &[&'static str]) -> Vec<(&'static str, OsString)> {
    names.iter().filter_map(|name| Some((*name, std::env::var_os(name)?))).collect()
}
