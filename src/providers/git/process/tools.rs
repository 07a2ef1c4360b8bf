//! What mirrors need of a machine besides its files: git itself, a port for it to connect to, and plain
//! requests to origins. `system` has the real ones; the simulator replaces them.

use std::{collections::BTreeMap, ffi::OsString, fmt, io, net::SocketAddr, path::Path, pin::Pin, process::ExitStatus};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{provider::Body, providers::programs::Port};

/// The programs and the network that a [`Git`](super::Git) uses.
#[async_trait]
pub trait Tools: fmt::Debug + Send + Sync + 'static {
    /// Starts git.
    ///
    /// # Errors
    /// It cannot be started.
    fn start(&self, run: &Run) -> io::Result<Running>;

    /// What the git that clones or fetches into `repository` has used so far, with all that it
    /// started. Nothing if there is none. Blocks.
    fn usage(&self, repository: &Path) -> Usage;

    /// Opens a port that only programs on this machine reach.
    ///
    /// # Errors
    /// There is no free one.
    async fn listen(&self) -> io::Result<Box<dyn Port>>;

    /// Sends a request to an origin; follows no redirect. `addresses` are those of its host, if that must not be
    /// resolved again.
    ///
    /// # Errors
    /// There is no response; the reason does not contain the URL.
    async fn ask(&self, request: Request<Bytes>, addresses: &[SocketAddr]) -> Result<Response<Body>, String>;
}

/// A run of git.
#[derive(Default)]
pub struct Run {
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// Its environment, besides what git needs to find its parts. The values may be secret.
    pub variables: BTreeMap<String, OsString>,
    /// Whether the proxies in the environment of this process apply to it.
    pub is_proxied: bool,
    /// Whether it gets an input.
    pub has_input: bool,
    /// Whether other programs get the processors first.
    pub gives_way: bool,
}

impl Run {
    pub(crate) fn set(&mut self, name: impl Into<String>, value: impl Into<OsString>) -> &mut Self {
        self.variables.insert(name.into(), value.into());
        self
    }
}

impl fmt::Debug for Run {
    /// Leaves out the values of variables.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variables: Vec<&String> = self.variables.keys().collect();
        f.debug_struct("Run").field("arguments", &self.arguments).field("variables", &variables).finish_non_exhaustive()
    }
}

/// What a program writes.
pub type Output = Pin<Box<dyn AsyncRead + Send>>;
/// What a program reads.
pub type Input = Pin<Box<dyn AsyncWrite + Send>>;

/// A git that runs.
pub struct Running {
    /// The process. Dropping it kills it, with all that it started.
    pub process: Box<dyn Process>,
    /// Its standard input, if it has one.
    pub stdin: Option<Input>,
    /// Its standard output.
    pub stdout: Output,
    /// Its standard error.
    pub stderr: Output,
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Running").field("process", &self.process).finish_non_exhaustive()
    }
}

/// A process that runs. Dropping it kills it, with all that it started.
#[async_trait]
pub trait Process: fmt::Debug + Send {
    /// Waits for its end. Cancel safe.
    ///
    /// # Errors
    /// The system does not know it any more.
    async fn wait(&mut self) -> io::Result<ExitStatus>;
}

/// What processes have used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Processor time, in any unit.
    pub ticks: u64,
    /// Bytes of private memory.
    pub memory: u64,
}
