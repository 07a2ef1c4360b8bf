//! The `dev` command: a local test cluster with one process per node.
//!
//! Nodes start in sequence, because each uses the earlier ones as seeds. If one fails to start, all are stopped. A node
//! that dies later is not restarted, so that the user can watch the cluster recover.

use std::{
    fs,
    io::Write,
    net::SocketAddr,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow};
use clap::{Args, ValueEnum};
use datad_gossip::{ClusterKey, internal::syntax::read_text};
use tokio::{sync::mpsc, task::JoinHandle};

use super::{
    admin,
    auth::Auth,
    child::{self, ChildEvent, Stop},
    failure::Failure,
    hints,
    log::{LogFormat, LogOptions},
    output,
    provider::{EDITED_MAX_AGE, ProviderOptions, is_directory},
    running::{Entry, Running},
    setup,
    signals::Signals,
};

/// Capacity of the event queue that all children share.
const EVENT_QUEUE_MAX: usize = 64;

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DevOptions {
    /// Number of nodes, 1 to 64
    #[arg(long, env = "DATAD_NODES", value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// TCP address of the first node; the others use consecutive ports. Port 0 picks free ports
    #[arg(long, env = "DATAD_HTTP", value_name = "IP:PORT", default_value = "127.0.0.1:8400")]
    http: SocketAddr,
    /// Data folder for all nodes [default: a temporary folder, removed on exit]
    #[arg(long, env = "DATAD_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
    /// Number of replicas of each key, 1 to 8
    #[arg(long, env = "DATAD_REPLICAS", value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=8))]
    replicas: u8,
    /// How clients authenticate. A node with credentials for an origin needs it to listen beyond loopback [default: none]
    #[arg(long, env = "DATAD_AUTH", value_name = "MODE")]
    auth: Option<Auth>,
    #[command(flatten)]
    provider: ProviderOptions,
}

const EXAMPLES: &str = "\
Serves the current folder unless --git, --files, --mirror or --exec is given.

Examples:
  datad-gossip dev
  datad-gossip dev --files ~/pictures --key-depth 1
  datad-gossip dev --nodes 5 --replicas 3 --git 'https://{key}.git'

Prints `ready NAME http://ADDR pid PID` for each node. Kill one to see the others take over:
  kill -9 PID; datad-gossip members --at http://127.0.0.1:8401
Ctrl-C stops all of them.";

/// Runs the cluster until it is stopped or all nodes have exited.
pub(crate) async fn run(mut options: DevOptions, log: &LogOptions) -> Result<(), Failure> {
    let given = [&options.provider.git, &options.provider.files, &options.provider.exec];
    if given.into_iter().all(Option::is_none) && options.provider.web.mirror.is_none() {
        options.provider.files = Some(".".to_owned());
    }
    let origin = options.provider.origin()?;
    let last = options.http.port().checked_add(options.nodes - 1);
    if options.http.port() != 0 && last.is_none() {
        return Err(Failure::Usage(format!(
            "not enough ports for {} nodes starting at {}",
            options.nodes, options.http
        )));
    }
    let mut signals = Signals::new().context("cannot listen for signals")?;
    let (folder, _temporary) = folder(options.data.as_deref())?;
    // Lock before writing anything: another `dev` may be using the folder.
    let _lock = setup::lock(&folder)?;
    let key_file = write_key(&folder)?;
    let token_file = admin::token_file(&folder, None)?;
    let token_file = token_file.canonicalize().context("the admin token does not exist")?;
    let (sender, receiver) = mpsc::channel(EVENT_QUEUE_MAX);
    let mut cluster = Cluster {
        options: &options,
        log,
        folder,
        key_file,
        entry: Entry::new(),
        running: Running { nodes: Vec::new(), token_file },
        stop: Stop::default(),
        sender,
        receiver,
        seeds: Vec::new(),
        children: Vec::new(),
        ready: Vec::new(),
        alive: 0,
    };
    let ended = tokio::select! {
        ended = cluster.live(|first| hints::show(&origin, first)) => ended,
        () = signals.next() => Ok(()),
    };
    tokio::select! {
        () = cluster.end() => {}
        () = signals.next() => {
            cluster.stop.now.cancel();
            cluster.end().await;
        }
    }
    ended.map_err(Failure::Failed)
}

/// Returns the data folder and, if it is temporary, the guard that removes it.
fn folder(wanted: Option<&Path>) -> anyhow::Result<(PathBuf, Option<tempfile::TempDir>)> {
    let Some(wanted) = wanted else {
        let made =
            tempfile::Builder::new().prefix("datad-gossip-").tempdir().context("cannot create a temporary folder")?;
        return Ok((made.path().to_owned(), Some(made)));
    };
    fs::create_dir_all(wanted).with_context(|| format!("cannot create the folder {}", wanted.display()))?;
    Ok((wanted.to_owned(), None))
}

/// Writes a fresh cluster key that only this user can read. An existing valid key is kept, because it may be a real cluster's.
fn write_key(folder: &Path) -> anyhow::Result<PathBuf> {
    let path = folder.join("cluster.key");
    if read_text(&path).is_ok_and(|text| ClusterKey::parse(&text).is_ok()) {
        return Ok(path);
    }
    let write = || {
        let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        file.set_permissions(fs::Permissions::from_mode(0o600))?;
        writeln!(file, "{}", ClusterKey::generate().to_text())
    };
    write().with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

struct Cluster<'a> {
    options: &'a DevOptions,
    log: &'a LogOptions,
    folder: PathBuf,
    key_file: PathBuf,
    /// Lets this user's commands find the cluster.
    entry: Entry,
    running: Running,
    stop: Stop,
    sender: mpsc::Sender<(usize, ChildEvent)>,
    receiver: mpsc::Receiver<(usize, ChildEvent)>,
    seeds: Vec<SocketAddr>,
    children: Vec<JoinHandle<()>>,
    ready: Vec<usize>,
    alive: usize,
}

impl Cluster<'_> {
    /// Starts all nodes, and returns when all have ended or one could not start. Calls `welcome`
    /// with the first node's URL once all are ready.
    async fn live(&mut self, welcome: impl Fn(&str)) -> anyhow::Result<()> {
        let wanted = usize::from(self.options.nodes);
        let mut first = String::new();
        self.start_next()?;
        while let Some((index, event)) = self.receiver.recv().await {
            match event {
                ChildEvent::Udp(address) => {
                    self.seeds.push(address);
                    if self.children.len() < wanted {
                        self.start_next()?;
                    }
                }
                ChildEvent::Ready(line) => {
                    self.register(&line);
                    output::line(&line)?;
                    if index == 0 {
                        line.split(' ').nth(2).unwrap_or_default().clone_into(&mut first);
                    }
                    self.ready.push(index);
                    if self.ready.len() == wanted {
                        welcome(&first);
                    }
                }
                ChildEvent::Ended(status) => {
                    self.alive -= 1;
                    let name = name(index);
                    let how = child::describe(status);
                    if !self.ready.contains(&index) {
                        return Err(anyhow!("{name} did not start ({how}); see above. Stopped all nodes"));
                    }
                    output::stderr_line(&format!("{name} exited ({how})"));
                    if self.alive == 0 {
                        return Err(anyhow!("all nodes have exited"));
                    }
                }
            }
        }
        unreachable!("this side keeps a sender")
    }

    /// Registers the node from this `ready` line, so that commands find it. A failure only causes a warning.
    fn register(&mut self, line: &str) {
        let address =
            line.split(' ').nth(2).and_then(|url| url.strip_prefix("http://")).and_then(|text| text.parse().ok());
        self.running.nodes.extend::<Option<SocketAddr>>(address);
        if let Err(error) = self.entry.write(&self.running) {
            let token = self.running.token_file.display();
            output::stderr_line(&format!(
                "cannot register this cluster ({error}); pass --admin-token-file {token} to commands"
            ));
        }
    }

    fn start_next(&mut self) -> anyhow::Result<()> {
        let index = self.children.len();
        let prefix = match self.log.log_format {
            LogFormat::Text => format!("{} | ", name(index)),
            LogFormat::Json => String::new(),
        };
        let variables = self.options.provider.to_variables()?;
        let started =
            child::start(index, &self.arguments(index)?, &variables, prefix, self.sender.clone(), self.stop.clone())?;
        self.children.push(started);
        self.alive += 1;
        Ok(())
    }

    fn arguments(&self, index: usize) -> anyhow::Result<Vec<String>> {
        let path = |path: &Path| path.to_str().map(str::to_owned).context("the data folder's name is not UTF-8");
        let mut http = self.options.http;
        if http.port() != 0 {
            http.set_port(http.port() + u16::try_from(index).expect("64 nodes at most"));
        }
        let mut arguments = vec![
            "serve".to_owned(),
            format!("--name={}", name(index)),
            "--listen=127.0.0.1:0".to_owned(),
            format!("--http={http}"),
            format!("--data={}", path(&self.folder.join(name(index)))?),
            format!("--except={}", path(&self.folder)?),
            format!("--cluster-key-file={}", path(&self.key_file)?),
            format!("--admin-token-file={}", path(&self.running.token_file)?),
            format!("--replicas={}", self.options.replicas),
            format!("--log={}", self.log.log.as_deref().unwrap_or("warn")),
            format!("--log-format={}", self.log.log_format.name()),
            "--exit-with-stdin".to_owned(),
        ];
        let auth = self.options.auth.and_then(|auth| auth.to_possible_value());
        arguments.extend(auth.map(|auth| format!("--auth={}", auth.get_name())));
        // Defaults for one machine and short waits.
        for (option, value) in [("profile", "local"), ("repair-delay", "10s")] {
            let variable = format!("DATAD_{}", option.to_uppercase().replace('-', "_"));
            if !is_set(&variable) {
                arguments.push(format!("--{option}={value}"));
            }
        }
        // Cache a 404 only briefly, so that a new file shows as soon as an edit does. Not with --git, where setting
        // `not_found_ttl` would turn off the quicker recheck of missing repositories.
        let provider = &self.options.provider;
        if provider.files.as_deref().is_some_and(is_directory)
            && provider.git.is_none()
            && !is_set("DATAD_NOT_FOUND_TTL")
        {
            arguments.push(format!("--not-found-ttl={}", humantime::format_duration(EDITED_MAX_AGE)));
        }
        // All nodes share one disk, so moving keys between them would free no space.
        if !["DATAD_DISK_HIGH", "DATAD_DISK_LOW"].into_iter().any(is_set) {
            arguments.extend(["--disk-high=1".to_owned(), "--disk-low=0.99".to_owned()]);
        }
        arguments.extend(self.seeds.iter().map(|seed| format!("--seed={seed}")));
        Ok(arguments)
    }

    /// Stops the remaining nodes and waits for them to exit.
    async fn end(&mut self) {
        self.stop.graceful.cancel();
        // The children may have buffered lines left.
        self.receiver.close();
        while let Some(child) = self.children.last_mut() {
            let _ = child.await;
            self.children.pop();
        }
    }
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

fn name(index: usize) -> String {
    format!("node-{}", index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_for_this_user_alone_even_if_the_file_existed() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("cluster.key"), "x".repeat(100)).unwrap();
        let path = write_key(folder.path()).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let key = fs::read_to_string(path).unwrap();
        assert!(ClusterKey::parse(&key).is_ok());
        assert_eq!(fs::read_to_string(write_key(folder.path()).unwrap()).unwrap(), key, "a key is never replaced");
    }
}
