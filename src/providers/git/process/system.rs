//! The machine's own git, its loopback interface, and its way to origins.
//!
use std::{
    ffi::OsString,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use reqwest::redirect::Policy;
use tokio::process::Command;
use tracing::Span;

use super::{
    tools::{Process, Run, Running, Tools, Usage},
    usage,
};
use crate::{
    provider::{Body, body},
    providers::{
        client::client,
        git::config::GitError,
        programs::{Group, Port, Supervisor, listen},
    },
    util::trace,
};

/// The environment variables that git gets: how to find programs, certificates and proxies.
const PASSED_ON: &[&str] = &["PATH", "TMPDIR", "SSL_CERT_FILE", "SSL_CERT_DIR", "GIT_SSL_CAINFO", "GIT_EXEC_PATH"];
/// How to reach origins: proxies, and a program that holds the keys for ssh.
const OF_ORIGINS: &[&str] =
    &["SSH_AUTH_SOCK", "http_proxy", "https_proxy", "all_proxy", "no_proxy", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];

/// The git of this machine.
#[derive(Debug)]
pub(crate) struct System {
    program: PathBuf,
    supervisor: Option<Supervisor>,
}

impl System {
    /// Checks that git is installed, with the parts that distributions put into separate packages.
    /// Blocks.
    ///
    /// # Errors
    /// It is not, or there is no pipe to a supervisor.
    pub(crate) fn new(program: PathBuf, supervisor: Option<PathBuf>, speaks_http: bool) -> Result<Self, GitError> {
        let failed = |error| GitError::Program { program: program.clone(), error };
        let output = std::process::Command::new(&program).arg("--exec-path").output().map_err(failed)?;
        if !output.status.success() {
            return Err(failed(io::Error::other(format!("it ended with {}", output.status))));
        }
        let folder = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim());
        let parts = [("git-http-backend", true), ("git-remote-https", speaks_http)];
        if let Some((part, _)) = parts.into_iter().find(|(part, needed)| *needed && !folder.join(part).exists()) {
            return Err(GitError::Incomplete { part, folder });
        }
        let supervisor = supervisor.map(Supervisor::new).transpose().map_err(failed)?;
        Ok(Self { program, supervisor })
    }
}

#[async_trait]
impl Tools for System {
    fn start(&self, run: &Run) -> io::Result<Running> {
        let mut command = match &self.supervisor {
            Some(supervisor) => supervisor.command(&self.program),
            None => Command::new(&self.program),
        };
        command.args(&run.arguments).env_clear().envs(passed_on(PASSED_ON));
        if run.is_proxied {
            command.envs(passed_on(OF_ORIGINS));
        }
        command
            .envs(&run.variables)
            .stdin(if run.has_input { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        let mut group = Group::spawn(&mut command)?;
        if run.gives_way {
            group.give_way();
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

    async fn ask(&self, request: Request<Bytes>, addresses: &[SocketAddr]) -> Result<Response<Body>, String> {
        let mut client = client().redirect(Policy::none()).user_agent("git/2 (datad-gossip)");
        if !addresses.is_empty() {
            client = client.resolve_to_addrs(request.uri().host().unwrap_or_default(), addresses);
        }
        let said = |error: reqwest::Error| error.without_url().to_string();
        let (mut parts, sent) = request.into_parts();
        trace::pass_on(&Span::current(), &mut parts.headers);
        let request = client.build().map_err(said)?.request(parts.method, parts.uri.to_string()).headers(parts.headers);
        let answer = request.body(sent).send().await.map_err(said)?;
        Ok(Response::from(answer).map(|answer| body(answer.map_err(reqwest::Error::without_url))))
    }
}

#[async_trait]
impl Process for Group {
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        Self::wait(self).await
    }
}

/// Those of these variables that this process has.
fn passed_on(names: &[&'static str]) -> Vec<(&'static str, OsString)> {
    names.iter().filter_map(|name| Some((*name, std::env::var_os(name)?))).collect()
}
