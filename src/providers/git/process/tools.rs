//! The interface to processes and the network. `system` implements it, and the simulator replaces it.

use std::{collections::BTreeMap, ffi::OsString, fmt, io, net::SocketAddr, path::Path, pin::Pin, process::ExitStatus};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    provider::Body,
    providers::programs::{Port, Priority},
};

/// The variable with the nice value of a command. A new field of [`Run`] would break its literals.
const NICENESS: &str = "NICENESS";

/// The processes and network access that a [`Git`](crate::providers::Git) provider uses.
#[async_trait]
pub trait Tools: fmt::Debug + Send + Sync + 'static {
    /// Starts git.
    ///
    /// # Errors
    /// It cannot be started.
    fn start(&self, run: &Run) -> io::Result<Running>;

    /// Returns the resource usage of the process group that fetches into `repository`, or zero if there is none.
    /// Blocks.
    fn usage(&self, repository: &Path) -> Usage;

    /// Listens on a loopback port.
    ///
    /// # Errors
    /// No port is available.
    async fn listen(&self) -> io::Result<Box<dyn Port>>;

    /// Sends a request to an origin without following redirects. If `addresses` is not empty, it is used instead of
    /// DNS.
    ///
    /// # Errors
    /// The request failed. The message may name the host, but not the full URL.
    async fn ask(&self, request: Request<Bytes>, addresses: &[SocketAddr]) -> Result<Response<Body>, String>;
}

/// A git command.
#[derive(Default)]
pub struct Run {
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// Environment variables, in addition to inherited ones such as `PATH`. Values may be secret.
    pub variables: BTreeMap<String, OsString>,
    /// Whether it inherits the proxy variables.
    pub is_proxied: bool,
    /// Whether stdin is a pipe.
    pub has_input: bool,
    /// Whether it runs at low CPU priority.
    pub gives_way: bool,
}

impl Run {
    pub(crate) fn at_priority(mut self, priority: Priority) -> Self {
        self.gives_way = priority < Priority::Normal;
        self.set(NICENESS, priority.niceness().to_string());
        self
    }

    pub(super) fn niceness(&self) -> Option<i32> {
        self.variables.get(NICENESS).filter(|_| self.gives_way)?.to_str()?.parse().ok()
    }

    pub(crate) fn set(&mut self, name: impl Into<String>, value: impl Into<OsString>) -> &mut Self {
        self.variables.insert(name.into(), value.into());
        self
    }
}

impl fmt::Debug for Run {
    /// Omits the values of variables.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variables: Vec<&String> = self.variables.keys().collect();
        f.debug_struct("Run").field("arguments", &self.arguments).field("variables", &variables).finish_non_exhaustive()
    }
}

/// An output stream of a process.
pub type Output = Pin<Box<dyn AsyncRead + Send>>;
/// The input stream of a process.
pub type Input = Pin<Box<dyn AsyncWrite + Send>>;

/// A running git process and its pipes.
pub struct Running {
    /// The process. Dropping it kills the process group.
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

/// A running process. Dropping it kills the process group.
#[async_trait]
pub trait Process: fmt::Debug + Send {
    /// Waits for it to exit. Cancel safe.
    ///
    /// # Errors
    /// Its exit status is unavailable.
    async fn wait(&mut self) -> io::Result<ExitStatus>;

    /// Returns its process group on this machine, whose CPU time shows progress. With `None`, the default, a slow request is hedged.
    fn group_id(&self) -> Option<u32> {
        None
    }
}

/// The resource usage of a process group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time, in any unit.
    pub ticks: u64,
    /// Bytes of private memory.
    pub memory: u64,
}
