//! The `serve` command: runs one node in this process.
//!
//! ```text
//!   lock the data folder -> bind HTTP -> open the provider -> launch the node -> serve HTTP -> ready
//!   SIGTERM -> report not ready -> hand off last replicas, and let load balancers notice -> stop accepting -> finish requests -> exit 0
//! ```

mod data_folder;

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    pin::pin,
    time::Duration,
};

use anyhow::{Context, anyhow};
use clap::Args;
#[cfg(feature = "otlp")]
use datad_gossip::key::NodeName;
use datad_gossip::{
    Node,
    gateway::{AccessLog, Certificate, Gateway, GatewayBuilder, Rights},
};
use futures::future::OptionFuture;
use rustix::io::Errno;
use tokio::{net::TcpListener, time::timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{info, warn};

use self::data_folder::DataFolder;
use super::{
    admin,
    auth::Whose,
    failure::Failure,
    gateway_secrets::GatewaySecrets,
    limits,
    log::LogFilter,
    output,
    provider::{self, Origin},
    reload::{self, Reloader, Running},
    secret,
    settings::{Settings, Sources},
    setup::{Plan, lock},
    signals::{Signals, stdin_ended},
    systemd,
    watchdog::Watchdog,
};

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ServeOptions {
    #[command(flatten)]
    sources: Sources,
    /// Print the UDP address, and stop when standard input closes, so that the node cannot outlive its parent
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
    /// Never serve this folder, even if it lies inside a directory origin
    #[arg(long, hide = true, value_name = "DIR")]
    except: Vec<PathBuf>,
}

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip check --config /etc/datad-gossip/config.toml
  DATAD_REPLICAS=3 datad-gossip check --config config.toml | grep replicas
  datad-gossip check --rules rules.txt --as alice github.com/our-org/tools

Accepts the same flags, variables and config file as serve. Exits with 0 if they are valid, otherwise with 2. \
A warning about the access rules counts as an error.")]
pub(crate) struct CheckOptions {
    /// Print the config file's JSON schema instead, for completion and validation in editors
    #[arg(long, env = "DATAD_SCHEMA")]
    schema: bool,
    #[command(flatten)]
    whose: Whose,
    #[command(flatten)]
    sources: Sources,
}

const EXAMPLES: &str = "\
Example, the same on every machine:
  datad-gossip serve --data datad --cluster-key-file cluster.key --http :8400 \\
      --seed 10.0.0.1:8400,10.0.0.2:8400 --git 'https://{key}.git'

A single node, which needs no seeds:
  datad-gossip keygen --out cluster.key
  datad-gossip serve --data datad --cluster-key-file cluster.key \\
      --listen 127.0.0.1:8400 --git 'https://{key}.git'

Clients use TCP port 8400, and nodes use UDP port 8400. Give every node the same seeds, including the first node; the \
list may name the node itself.

Write durations like 30s, 5m or 7d, sizes like 500GB or 2TiB, and fractions like 0.9 or 90%. Lists are comma-separated.

Prints `ready NAME http://ADDR pid PID` once the node is serving, has reached another node (if it has seeds) \
and sees --expect-members members. A former member waits only briefly for another node. Until then, /-/readyz returns 503 with the reason.

SIGHUP reloads the settings. SIGTERM shuts down gracefully; a second SIGTERM exits immediately. As PID 1 in a \
container, the program runs the node as a child, prints the child's PID, and forwards signals to it.";

impl ServeOptions {
    /// Returns the trace collector's URL and the node name, if tracing is enabled.
    ///
    /// # Errors
    /// The settings are invalid.
    #[cfg(feature = "otlp")]
    pub(crate) fn traces(&self) -> Result<Option<(url::Url, NodeName)>, Failure> {
        let own = self.sources.read()?.own;
        own.otlp.clone().map(|collector| Ok((collector, own.node_name()?))).transpose()
    }

    fn plan(&self, settings: Settings) -> Result<Plan, Failure> {
        let mut plan = Plan::of(settings)?;
        // The config file may contain a password.
        plan.except.extend(self.sources.config.clone());
        plan.except.extend(self.except.iter().cloned());
        plan.is_child = self.exit_with_stdin;
        plan.upstream.is_edited = plan.is_child;
        Ok(plan)
    }
}

/// Validates and prints the effective settings. Reads only config and secret files.
pub(crate) fn check(options: &CheckOptions) -> Result<(), Failure> {
    if options.schema {
        return Ok(output::line(&format!("{:#}", Sources::schema()))?);
    }
    let settings = options.sources.read()?;
    let explained = options.whose.explain(settings.own.auth.rules.as_deref(), &settings.own.provider)?;
    settings.own.auth.deny_warnings()?;
    if explained.is_some() {
        return Ok(());
    }
    let text = settings.to_text()?;
    Plan::of(settings).map_err(|failure| match failure {
        Failure::Failed(error) => Failure::Usage(format!("{error:#}")),
        usage @ Failure::Usage(_) => usage,
    })?;
    Ok(output::line(text.trim_end())?)
}

/// Runs the node until it is stopped or fails.
pub(crate) async fn run(options: ServeOptions, log: LogFilter, watchdog: Option<&Watchdog>) -> Result<(), Failure> {
    let settings = options.sources.read()?;
    if let Some(data) = &settings.own.data {
        for file in settings.own.secrets() {
            secret::restore_mode(file, data);
        }
    }
    let plan = options.plan(settings.clone())?;
    log.follow(plan.log.as_deref()).map_err(Failure::Usage)?;
    let mut signals = Signals::new().context("cannot listen for signals")?;
    let _lock = lock(&plan.data)?;
    make_private(&plan)?;
    let secrets = plan.secrets()?;
    let access_log = plan.open_access_log()?;
    let started = reload::table(&settings)?;
    let socket = admin::listen(&plan.data)?;
    let listener = bind(plan.http).await?;
    let http = listener.local_addr().context("the HTTP socket has no address")?;
    let node = tokio::select! {
        launched = launch(&plan, http) => launched?,
        () = signals.next() => return Ok(()),
    };
    let reloader = Reloader::new(options.sources, started, log.clone());
    let stop = CancellationToken::new();
    let gateway = gateway(&plan, &node, watchdog, access_log.clone()).control(reloader.clone()).build();
    let running = Running {
        gateway: gateway.clone(),
        secrets: GatewaySecrets::new(gateway.clone()),
        exposure: plan.exposure,
        node: node.client(),
        allow: plan.allow.clone(),
        upstream: plan.upstream.clone(),
        names: fixed_names(&plan, &node, http),
        log,
        access_log: access_log.clone(),
    };
    reloader.begin(running, &plan, &secrets);
    let rights = plan.rights.clone();
    let hangups = signals.hangups.clone();
    let reloads = AbortOnDropHandle::new(tokio::spawn(async move {
        let rights = OptionFuture::from(rights.as_ref().map(Rights::follow));
        tokio::join!(reloader.reload_on(hangups), reloader.follow_credentials(), reloader.follow_secrets(), rights);
    }));
    let admin_server = tokio::spawn(DataFolder::serve(plan.data.clone(), gateway.clone(), socket, stop.clone()));
    let mut serving = tokio::spawn(serve_clients(gateway, listener, plan.certificate.clone(), stop.clone()));

    let ended = tokio::select! {
        ended = until_stopped(&plan, &node, http, &mut signals) => ended,
        gone = &mut serving => return Err(anyhow!("the gateway stopped unexpectedly: {gone:?}").into()),
    };
    systemd::stopping();
    drop(reloads);
    let delay = if signals.is_terminated && !plan.is_child { plan.shutdown_delay } else { Duration::ZERO };
    let finish = async {
        if ended.is_ok() {
            tokio::join!(node.retire(plan.config.drain_timeout), tokio::time::sleep(delay));
        }
        info!(node = %plan.name, "finishing requests");
        stop.cancel();
        let (_, _folder) = tokio::join!(serving, admin_server);
        node.shutdown_within(plan.shutdown_timeout).await;
        let _ = timeout(plan.shutdown_timeout, OptionFuture::from(access_log.as_ref().map(AccessLog::flush))).await;
    };
    tokio::select! {
        () = finish => {}
        () = signals.next() => {
            warn!("received a second stop signal; exiting immediately");
            std::process::exit(1);
        }
    }
    ended
}

async fn serve_clients(
    gateway: Gateway,
    listener: TcpListener,
    certificate: Option<Certificate>,
    stop: CancellationToken,
) -> io::Result<()> {
    let Some(certificate) = certificate else { return gateway.serve(listener, stop.cancelled()).await };
    tokio::select! {
        served = gateway.serve_tls(listener, certificate.clone(), stop.cancelled()) => served,
        () = certificate.follow() => unreachable!("the certificate watcher never returns"),
    }
}

/// Makes the node's folders private. An earlier release or a volume mount may have opened them up.
fn make_private(plan: &Plan) -> anyhow::Result<()> {
    let mut folders = vec![plan.data.join("node")];
    // A `git` or `files` folder without the subfolder `held` belongs to the user, not to a node.
    folders.extend(["git", "files"].map(|name| plan.data.join(name)).into_iter().filter(|it| it.join("held").exists()));
    if plan.origin.sources().into_iter().any(|source| matches!(source, Origin::Exec { .. })) {
        folders.push(plan.data.join("exec"));
    }
    for folder in folders {
        match fs::set_permissions(&folder, fs::Permissions::from_mode(0o700)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("cannot restrict the permissions of {}", folder.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Connections that may wait to be accepted. Tokio's 128 overflow in a burst, and a client then tries again after a second.
/// Linux caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

async fn bind(http: SocketAddr) -> anyhow::Result<TcpListener> {
    let what = || format!("cannot listen on {http}/tcp; choose another address with --http");
    let bound = match TcpListener::bind(http).await {
        // `[::]` means all interfaces, even on a kernel without IPv6.
        Err(error) if http.ip().is_unspecified() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, http.port())).await
        }
        bound => bound,
    };
    let listener = bound.with_context(what)?;
    socket2::SockRef::from(&listener).listen(BACKLOG).with_context(what)?;
    Ok(listener)
}

async fn launch(plan: &Plan, http: SocketAddr) -> anyhow::Result<Node> {
    let origin = plan.origin.clone();
    let allow = plan.allow.clone();
    let data = plan.data.clone();
    let mut except = plan.except.clone();
    except.push(data.clone());
    let upstream = plan.upstream.clone();
    let provider =
        tokio::task::spawn_blocking(move || provider::open(origin, allow, upstream, &data, except)).await??;
    let builder = Node::builder(plan.name.clone());
    #[cfg(feature = "etcd")]
    let builder = match &plan.etcd {
        Some(etcd) => builder.etcd(etcd.clone()),
        None => builder,
    };
    let node = builder
        .config(plan.config.clone())
        .credentials(plan.credentials.clone())
        .provider(provider)
        .offline(plan.is_offline)
        .data_folder(plan.data.join("node"))
        .advertise_http(url_of(plan, http, None))
        .launch()
        .await?;
    plan.monitor_certificates(&node);
    if plan.is_child {
        output::line(&format!("udp {}", node.address()))?;
    }
    let of_all = plan.config.refresh.get("");
    match of_all.filter(|policy| !policy.interval.is_zero()).or(plan.config.refresh.values().next()) {
        Some(policy) => info!(
            every = ?policy.interval, min = ?policy.min, max = ?policy.max, all_keys = of_all.is_some(),
            "background refresh is on; see --refresh"
        ),
        None => info!("background refresh is off; see --refresh"),
    }
    if plan.is_open && !http.ip().to_canonical().is_loopback() {
        warn!(%http, "anyone who can connect to this address can read all data; use --auth to restrict access");
    }
    info!(node = %plan.name, %http, udp = %node.address(), "joining");
    Ok(node)
}

/// Returns the gateway URL to advertise, given that other nodes reach this one at `udp`.
fn url_of(plan: &Plan, bound: SocketAddr, udp: Option<SocketAddr>) -> String {
    match (&plan.advertise_http, udp) {
        (Some(url), _) => url.clone(),
        (None, Some(advertise)) if bound.ip().is_unspecified() => {
            format!("{}://{}", plan.scheme(), SocketAddr::new(advertise.ip(), bound.port()))
        }
        _ => format!("{}://{bound}", plan.scheme()),
    }
}

/// Returns the host names implied by the gateway's addresses.
fn fixed_names(plan: &Plan, node: &Node, http: SocketAddr) -> Vec<String> {
    let advertised = url_of(plan, http, Some(node.address())).parse::<reqwest::Url>().ok();
    let advertised = advertised.as_ref().and_then(|url| url.host_str()).map(str::to_owned);
    std::iter::once(http.ip().to_string()).chain(advertised).collect()
}

fn gateway(plan: &Plan, node: &Node, watchdog: Option<&Watchdog>, log: Option<AccessLog>) -> GatewayBuilder {
    let mut gateway =
        Gateway::builder(node.client()).connections_max(limits::shares().connections).drain(plan.shutdown_timeout);
    if let Some(watchdog) = watchdog {
        gateway = gateway.stuck_threads(watchdog.stuck());
    }
    if let Some(rights) = &plan.rights {
        gateway = gateway.rights(rights.clone());
    }
    if let Some(settings) = plan.origin_rights {
        gateway = gateway.origin_rights(settings);
    }
    log.into_iter().fold(gateway, GatewayBuilder::access_log).mirrors(plan.origin.listing(plan.public_url.as_ref()))
}

/// Announces readiness, then waits for a stop signal or a node failure.
async fn until_stopped(plan: &Plan, node: &Node, http: SocketAddr, signals: &mut Signals) -> Result<(), Failure> {
    let mut orphaned = pin!(stdin_ended(plan.is_child));
    let ready = async {
        node.serving().await?;
        node.ready().await
    };
    tokio::select! {
        ready = ready => ready.map_err(anyhow::Error::from)?,
        () = signals.next() => return Ok(()),
        () = &mut orphaned => return Ok(()),
    }
    output::line(&format!("ready {} {}://{http} pid {}", plan.name, plan.scheme(), std::process::id()))?;
    systemd::ready();
    tokio::select! {
        reason = node.failed() => Err(anyhow!("the node stopped: {reason}").into()),
        () = signals.next() => Ok(()),
        () = &mut orphaned => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_burst_of_clients_connects_before_any_is_accepted() {
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn");
        let limit: usize = limit.map_or(128, |limit| limit.trim().parse().unwrap());
        for waiting in 0..limit.min(500) {
            let connected = timeout(Duration::from_secs(30), TcpStream::connect(address)).await;
            assert!(matches!(connected, Ok(Ok(_))), "the backlog is full at {waiting}: {connected:?}");
        }
    }
}
