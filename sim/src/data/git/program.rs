//! Simulates the git commands that the provider runs. Like a real process, it leaves partial writes behind when it is
//! killed.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    pin::Pin,
    process::ExitStatus,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    internal::{
        git::{Port, Process, Run, Running, Stream, Tools, Usage},
        world::FileSystem,
    },
    key::Key,
    provider::{Body, UpdateError, empty, full},
};
use http::{Request, Response, StatusCode, header};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use super::{
    repository::{Commit, References, Repository, branch_of, packed},
    wire::{self, Connection, Content, packet, packets},
};
use crate::{
    data::upstream::{Upstream, id_of},
    machine::disk::SimDisk,
};

/// The capacity of a pipe.
const PIPE_BYTES: usize = 64 << 10;
/// The write size for packs.
const PIECE_BYTES: usize = 1_500;
/// Longer output is truncated while the disk fails.
const READ_AT_ONCE: usize = 500;
/// The error message for a corrupt pack.
const CORRUPT: &str = "fatal: a packfile is corrupt\n";
/// git's exit status on failure.
const FAILED: i32 = 128;

/// The git of a machine, and the ports that the provider opens for it.
#[derive(Debug, Clone)]
pub(super) struct StandIn {
    upstream: Upstream,
    disk: SimDisk,
    files: Arc<dyn FileSystem>,
    ports: Ports,
    /// Numbers the temporary files of packs.
    packs: Arc<AtomicU64>,
}

/// Open ports of a machine.
#[derive(Debug, Clone, Default)]
struct Ports(Arc<Mutex<BTreeMap<u16, mpsc::UnboundedSender<DuplexStream>>>>);

impl Ports {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u16, mpsc::UnboundedSender<DuplexStream>>> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}

impl StandIn {
    /// Creates the git of a machine with this disk.
    #[must_use]
    pub(super) fn new(upstream: Upstream, disk: &SimDisk) -> Self {
        Self { upstream, disk: disk.clone(), files: disk.files(), ports: Ports::default(), packs: Arc::default() }
    }

    /// # Errors
    /// The stderr of a failed command.
    async fn execute(&self, job: &Job, input: DuplexStream) -> Result<Vec<u8>, String> {
        let (folder, command) = match &job.arguments[..] {
            [flag, folder, command @ ..] if flag == "--git-dir" || flag == "-C" => (folder.as_str(), command),
            command => ("", command),
        };
        let is_option = |argument: &&str| argument.starts_with(['-', '+']);
        let plain: Vec<&str> = command.iter().map(String::as_str).filter(|argument| !is_option(argument)).collect();
        let stdout = match plain[..] {
            ["http-backend"] => self.serve(job, input).await?,
            ["init", path] => self.on(path, |repository| repository.create()).await.map(|()| Vec::new())?,
            ["clone", url, path] => {
                self.on(path, |repository| repository.create()).await?;
                let newest = self.fetch(url, path, job).await?;
                let finish = move |repository: &Repository| {
                    repository.pack_references(&References::of(&newest))?;
                    repository.point_head(branch_of(&newest))
                };
                self.on(path, finish).await.map(|()| Vec::new())?
            }
            ["fetch", url] => self.fetch_by_id(url, folder, job, input).await.map(|()| Vec::new())?,
            ["ls-remote", url, ..] => self.theirs(url, job).await.map(|references| listed(&references))?,
            ["index-pack"] => self.index_pack(folder, input).await.map(|()| Vec::new())?,
            ["rev-list"] => self.require(folder, input).await.map(|()| Vec::new())?,
            ["config", ..] => Vec::new(),
            ["pack-objects", _] => self.pack_objects(folder, command, input).await?,
            _ => return Err(format!("fatal: the simulated git does not support {command:?}\n")),
        };
        Ok(stdout)
    }

    /// Works on a repository, in one operation of the disk.
    async fn on<T: Send + 'static>(
        &self,
        path: impl Into<PathBuf>,
        work: impl FnOnce(&Repository) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let repository = Repository::at(&self.files, path);
        let (done, outcome) = oneshot::channel();
        self.files
            .run(Box::new(move || {
                let _ = done.send(work(&repository));
            }))
            .await;
        let outcome = outcome.await.map_err(|error| error.to_string())?;
        outcome.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => "fatal: not a git repository\n".to_owned(),
            io::ErrorKind::AlreadyExists => "error: cannot lock ref: File exists\n".to_owned(),
            io::ErrorKind::InvalidData => CORRUPT.to_owned(),
            _ => format!("fatal: write error: {error}\n"),
        })
    }

    /// Lists the references at `url`.
    async fn theirs(&self, url: &str, job: &Job) -> Result<References, String> {
        match self.source(url, job).await? {
            Source::Upstream(value) => Ok(References::of(&id_of(&value))),
            Source::Peer(_, id) => Ok(References::of(&id)),
            Source::Local(path) => self.on(path, Repository::references).await,
        }
    }

    /// Fetches the newest commit at `url` into `folder`.
    async fn fetch(&self, url: &str, folder: &str, job: &Job) -> Result<String, String> {
        let source = self.source(url, job).await?;
        let value = match source {
            Source::Upstream(value) => value,
            Source::Peer(mut peer, id) => match wire::content(&peer.ask(wire::fetch(&peer_path(url), &id)).await?) {
                Some(Content::Value(value)) if id_of(&value) == id => value,
                Some(Content::Failure(reason)) => return Err(format!("fatal: remote error: {reason}\n")),
                _ => return Err("fatal: early EOF\n".to_owned()),
            },
            Source::Local(_) => return Err(format!("fatal: the simulated git does not support the remote '{url}'\n")),
        };
        let id = id_of(&value);
        let known = id.clone();
        if self.on(folder, move |repository| repository.value(&known)).await?.is_none() {
            self.write_pack(folder, &[(id.clone(), value)], None).await?;
        }
        Ok(id)
    }

    /// Fetches the commits on stdin. A source serves only its newest one.
    async fn fetch_by_id(&self, url: &str, folder: &str, job: &Job, mut input: DuplexStream) -> Result<(), String> {
        let mut wants = String::new();
        input.read_to_string(&mut wants).await.map_err(|error| error.to_string())?;
        for id in wants.lines() {
            let known = id.to_owned();
            if self.on(folder, move |repository| repository.value(&known)).await?.is_none()
                && self.fetch(url, folder, job).await? != id
            {
                return Err(format!("fatal: remote error: upload-pack: not our ref {id}\n"));
            }
        }
        Ok(())
    }

    /// Stores the value on stdin. A pack of the simulated wire has no checksum, so a cut one is stored under another id.
    async fn index_pack(&self, folder: &str, mut input: DuplexStream) -> Result<(), String> {
        let mut value = Vec::new();
        input.read_to_end(&mut value).await.map_err(|error| error.to_string())?;
        self.write_pack(folder, &[(id_of(&value), value.into())], None).await.map(drop)
    }

    /// Fails unless the repository has the commits on stdin.
    async fn require(&self, folder: &str, mut input: DuplexStream) -> Result<(), String> {
        let mut ids = String::new();
        input.read_to_string(&mut ids).await.map_err(|error| error.to_string())?;
        for id in ids.lines() {
            let known = id.to_owned();
            if self.on(folder, move |repository| repository.value(&known)).await?.is_none() {
                return Err(format!("fatal: bad object {id}\n"));
            }
        }
        Ok(())
    }

    /// Writes a pack in steps, so that a crash can interrupt it. Returns its hash.
    async fn write_pack(
        &self,
        folder: &str,
        commits: &[Commit],
        since: Option<Vec<SystemTime>>,
    ) -> Result<String, String> {
        let bytes = Bytes::from(packed(commits));
        let ids: String = commits.iter().map(|(id, _)| id.as_str()).collect();
        let hash = id_of(ids.as_bytes());
        let name = format!("pack-{hash}");
        let number = self.packs.fetch_add(1, Ordering::Relaxed);
        self.on(folder, move |repository| repository.start_pack(number)).await?;
        for at in (0..bytes.len()).step_by(PIECE_BYTES) {
            let piece = bytes.slice(at..bytes.len().min(at + PIECE_BYTES));
            self.on(folder, move |repository| repository.receive(number, &piece)).await?;
        }
        let complete = name.clone();
        self.on(folder, move |repository| repository.received(number, &complete)).await?;
        self.on(folder, move |repository| repository.index(&name, since.as_deref())).await.map(|()| hash)
    }

    /// Packs the commits or packs on stdin, or with `--cruft` the recent commits of the discarded packs.
    async fn pack_objects(&self, folder: &str, options: &[String], mut input: DuplexStream) -> Result<Vec<u8>, String> {
        let mut text = String::new();
        input.read_to_string(&mut text).await.map_err(|error| error.to_string())?;
        let expires = options
            .iter()
            .find_map(|option| option.strip_prefix("--cruft-expiration=")?.split('.').next()?.parse().ok());
        let oldest = expires.map(|seconds| self.files.now() - Duration::from_secs(seconds));
        let (include, exclude) = if oldest.is_some() { ("-", "") } else { ("", "^") };
        let mut included = BTreeMap::new();
        let mut excluded = Vec::new();
        for pack in self.on(folder, Repository::packs).await? {
            let name = format!("{}.pack", pack.path.file_name().unwrap_or_default().to_string_lossy());
            for (number, (id, value)) in pack.commits.into_iter().enumerate() {
                let since = pack.since.as_ref().and_then(|since| since.get(number).copied()).unwrap_or(pack.modified);
                let is_named = |prefix| {
                    text.lines().filter_map(|line| line.strip_prefix(prefix)).any(|line| line == id || line == name)
                };
                if is_named(exclude) {
                    excluded.push(id);
                } else if is_named(include) && Some(since) >= oldest {
                    included.insert(id, (value, since));
                }
            }
        }
        included.retain(|id, _| !excluded.contains(id));
        if included.is_empty() {
            return Ok(Vec::new());
        }
        let (commits, times): (Vec<Commit>, Vec<SystemTime>) =
            included.into_iter().map(|(id, (value, since))| ((id, value), since)).unzip();
        self.write_pack(folder, &commits, oldest.map(|_| times)).await.map(String::into_bytes)
    }

    /// Serves a request as a CGI program.
    async fn serve(&self, job: &Job, mut input: DuplexStream) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        input.read_to_end(&mut body).await.map_err(|error| error.to_string())?;
        let variable = |name: &str| job.variables.get(name).map(String::as_str).unwrap_or_default();
        let root = variable("GIT_PROJECT_ROOT");
        let path = variable("PATH_INFO").trim_start_matches('/');
        let (name, service) = path.split_once('/').unwrap_or((path, ""));
        let read = |repository: &Repository| {
            let id = repository.head()?;
            Ok(match id {
                Some(id) => repository.value(&id)?.map(|value| (id, value)),
                None => None,
            })
        };
        let (found, is_corrupt) = match self.on(Path::new(root).join(name), read).await {
            Ok(found) => (found, false),
            Err(reason) if reason == CORRUPT => (None, true),
            Err(_) => return Ok(b"Status: 404 Not Found\r\n\r\n".to_vec()),
        };
        let is_new = variable("GIT_PROTOCOL") == "version=2";
        let lines: Vec<&[u8]> = packets(&body);
        let response = match (&found, service, lines.first()) {
            (_, "info/refs", _) if is_new => [packet(b"version 2\n"), b"0000".to_vec()].concat(),
            (_, "info/refs", _) if is_corrupt => return Err(CORRUPT.to_owned()),
            _ if is_corrupt => packet(&[b"\x03", CORRUPT.as_bytes()].concat()),
            (_, "info/refs", _) => {
                [packet(b"# service=git-upload-pack\n"), b"0000".to_vec(), advertised(&found)].concat()
            }
            (_, _, Some(&b"command=ls-refs\n")) => advertised(&found),
            (Some((id, value)), _, Some(&b"command=fetch\n")) => wire::response_to_fetch(&body, id, value),
            _ => wire::refusal(),
        };
        Ok([&b"Content-Type: application/x-git-upload-pack-result\r\n\r\n"[..], &response].concat())
    }

    async fn source(&self, url: &str, job: &Job) -> Result<Source, String> {
        if url.starts_with('/') {
            return Ok(Source::Local(url.into()));
        }
        let unreachable = |why: &str| format!("fatal: unable to access '{url}': {why}\n");
        let Some(address) = url.strip_prefix("http://127.0.0.1:") else {
            return match self.upstream.fetch(&key_in(url).ok_or_else(|| unreachable("no such host"))?).await {
                Ok(value) => Ok(Source::Upstream(value)),
                Err(UpdateError::NotFound) => Err(format!("fatal: repository '{url}' not found\n")),
                Err(UpdateError::Later { .. }) => Err(unreachable("The requested URL returned error: 429")),
                Err(_) => Err(unreachable("Failed to connect")),
            };
        };
        let port = address.split('/').next().and_then(|port| port.parse::<u16>().ok()).unwrap_or_default();
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        let opened = self.ports.lock().get(&port).is_some_and(|port| port.send(theirs).is_ok());
        if !opened {
            return Err(unreachable("Connection refused"));
        }
        let headers = job.variables.iter().filter(|(name, _)| name.starts_with("GIT_CONFIG_VALUE_"));
        let authorization = headers.into_iter().find_map(|(_, value)| value.strip_prefix("Authorization: "));
        let mut peer = Connection::new(ours, authorization.unwrap_or_default().to_owned()).await?;
        let path = peer_path(url);
        let ask = Request::get(format!("{path}/info/refs?service=git-upload-pack")).header("git-protocol", "version=2");
        peer.ask(ask.body(Bytes::new()).expect("a valid request")).await?;
        let ask = Request::post(format!("{path}/git-upload-pack")).header("git-protocol", "version=2");
        let response =
            peer.ask(ask.body(wire::command("ls-refs", &["peel", "symrefs"])).expect("a valid request")).await?;
        match wire::content(&response) {
            Some(Content::Id(id)) => Ok(Source::Peer(peer, id)),
            _ => Err("fatal: expected flush after ref listing\n".to_owned()),
        }
    }
}

/// Where a repository is fetched from.
enum Source {
    /// The origin, with its newest value.
    Upstream(Bytes),
    /// Another node, with its newest commit.
    Peer(Connection, String),
    /// This machine.
    Local(PathBuf),
}

/// The arguments and environment of a command.
struct Job {
    arguments: Vec<String>,
    variables: BTreeMap<String, String>,
}

/// The key of a repository at the upstream.
fn key_in(url: &str) -> Option<Key> {
    let path = url.strip_prefix("https://")?;
    Key::new(path.split("/info/refs").next()?.trim_end_matches("/git-upload-pack").strip_suffix(".git")?).ok()
}

/// The path in a URL of this machine.
fn peer_path(url: &str) -> String {
    url.splitn(4, '/').nth(3).map(|path| format!("/{path}")).unwrap_or_default()
}

/// Formats references like `ls-remote --symref`.
fn listed(references: &References) -> Vec<u8> {
    let References { head, branches } = references;
    let head = branches.get(head).map(|id| format!("ref: {head}\tHEAD\n{id}\tHEAD\n")).unwrap_or_default();
    let branches = branches.iter().map(|(branch, id)| format!("{id}\t{branch}\n"));
    (head + &branches.collect::<String>()).into_bytes()
}

/// Encodes references for a client, omitting those whose commit is missing.
fn advertised(found: &Option<Commit>) -> Vec<u8> {
    let lines = found.iter().flat_map(|(id, _)| [format!("{id} HEAD\n"), format!("{id} {}\n", branch_of(id))]);
    lines.flat_map(|line| packet(line.as_bytes())).chain(*b"0000").collect()
}

#[async_trait]
impl Tools for StandIn {
    fn start(&self, run: &Run) -> io::Result<Running> {
        let text = |value: &std::ffi::OsString| value.to_string_lossy().into_owned();
        let variables = run.variables.iter().map(|(name, value)| (name.clone(), text(value))).collect();
        let job = Job { arguments: run.arguments.iter().map(text).collect(), variables };
        let [(stdin, input), (mut output, stdout), (mut errors, stderr)] =
            std::array::from_fn(|_| tokio::io::duplex(PIPE_BYTES));
        let git = self.clone();
        let mut process = JoinSet::new();
        process.spawn(async move {
            let (stdout, stderr, status) = match git.execute(&job, input).await {
                Ok(mut stdout) if stdout.len() > READ_AT_ONCE && git.disk.is_failing() => {
                    stdout.truncate(stdout.len() / 2);
                    (stdout, "fatal: read error: Input/output error\n".to_owned(), FAILED)
                }
                Ok(stdout) => (stdout, String::new(), 0),
                Err(stderr) => (Vec::new(), stderr, FAILED),
            };
            // A reader that has gone away does not change the result.
            let _ = errors.write_all(stderr.as_bytes()).await;
            let _ = output.write_all(&stdout).await;
            ExitStatus::from_raw(status << 8)
        });
        let stdin = run.has_input.then(|| Box::pin(stdin) as _);
        Ok(Running { process: Box::new(Task(process)), stdin, stdout: Box::pin(stdout), stderr: Box::pin(stderr) })
    }

    fn usage(&self, _repository: &Path) -> Usage {
        Usage::default()
    }

    async fn listen(&self) -> io::Result<Box<dyn Port>> {
        let (opened, connections) = mpsc::unbounded_channel();
        let mut ports = self.ports.lock();
        let number = (1_024..).find(|port| !ports.contains_key(port)).ok_or(io::ErrorKind::AddrInUse)?;
        ports.insert(number, opened);
        Ok(Box::new(Open { number, ports: self.ports.clone(), connections: connections.into() }))
    }

    async fn ask(&self, request: Request<Bytes>, _addresses: &[SocketAddr]) -> Result<Response<Body>, String> {
        let key = key_in(&request.uri().to_string()).ok_or("no such host")?;
        let head = Response::builder();
        let response = match self.upstream.fetch(&key).await {
            Ok(value) if packets(request.body()).first() == Some(&&b"command=fetch\n"[..]) => {
                head.body(full(wire::response_to_fetch(request.body(), &id_of(&value), &value)))
            }
            Ok(value) if request.method() == "POST" => {
                let id = id_of(&value);
                let branch = branch_of(&id);
                let lines = [format!("{id} HEAD symref-target:{branch}\n"), format!("{id} {branch}\n")];
                head.body(full(Vec::from_iter(lines.iter().flat_map(|line| packet(line.as_bytes())).chain(*b"0000"))))
            }
            Ok(value) => head
                .header(header::CONTENT_TYPE, "application/x-git-upload-pack-advertisement")
                .body(full(wire::advertisement(&id_of(&value)))),
            Err(UpdateError::Later { after, .. }) => head
                .status(StatusCode::TOO_MANY_REQUESTS)
                .header(header::RETRY_AFTER, after.as_secs_f64().ceil() as u64)
                .body(empty()),
            Err(UpdateError::NotFound) => head.status(StatusCode::NOT_FOUND).body(empty()),
            Err(error) => return Err(error.to_string()),
        };
        response.map_err(|error| error.to_string())
    }
}

/// A running simulated process.
#[derive(Debug)]
struct Task(JoinSet<ExitStatus>);

#[async_trait]
impl Process for Task {
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.0.join_next().await.ok_or(io::ErrorKind::NotFound)?.map_err(io::Error::other)
    }
}

/// An open port.
struct Open {
    number: u16,
    ports: Ports,
    connections: tokio::sync::Mutex<mpsc::UnboundedReceiver<DuplexStream>>,
}

#[async_trait]
impl Port for Open {
    fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.number).into()
    }

    async fn accept(&self) -> io::Result<Pin<Box<dyn Stream>>> {
        let stream = self.connections.lock().await.recv().await;
        Ok(Box::pin(stream.expect("the port is open as long as this")))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.ports.lock().remove(&self.number);
    }
}
