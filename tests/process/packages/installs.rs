//! Real clients install through three nodes from a local origin. `clients/` has a script for each kind, with these functions:
//!
//! - `serve` runs the origin on `$PORT`. By default that is nginx, for the folder `$ROOT`.
//! - `publish VERSION` adds a version of the package `demo`.
//! - `with_CLIENT` installs its latest version from `$URL`, logging in with `$TOKEN`, and prints that version last.
//!   `$NODE` is the host and port of that URL, and `$HTTPS` the same mirror behind a certificate from `$CA`.
//! - `remove` withdraws the package, so that installs fail. Only `tests/field` calls it.
//!
//! `DATAD_TEST_INSTALLS` sets the number of concurrent cold installs.
//! With `DATAD_TEST_TIERS`, clients go through a lower tier whose first upstream URL is dead.

use std::{
    collections::BTreeMap,
    os::unix::fs::PermissionsExt,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, response::IntoResponse};
use bytes::Bytes;
use futures::future::join_all;
use http::{Request, StatusCode, request::Parts};
use http_body_util::Full;
use sha2::{Digest, Sha256};
use tokio::{net::TcpListener, process::Command};
use tokio_util::task::AbortOnDropHandle;

use super::{
    config,
    harness::{Cluster, Serve, TOKEN, Tls, eventually, get, port, send},
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/process/packages/clients");
const RULES: &str = "ci read pypi/demo pypi/setuptools npm/demo npm/ms npm/@scope/* oci/team/demo hf/team/demo hf/team/typo \
    cargo/demo go/example.test/!demo go/sumdb/* maven/* conda/* apt/*\nanyone monitor *";

/// Turns off the clients' retries. npm's script always does that itself.
const NO_RETRIES: &str = "export PIP_RETRIES=0 UV_HTTP_RETRIES=0 CARGO_NET_RETRY=0;";

/// Successful GETs by user agent and path.
type Downloads = Arc<Mutex<BTreeMap<(String, String), usize>>>;

struct Script {
    kind: &'static str,
    folder: tempfile::TempDir,
    port: u16,
    /// The URL of the counting proxy in front of the origin.
    origin: String,
}

impl Script {
    /// Prepares a call with an empty home folder, and none of the user's settings.
    fn command(&self, call: &str) -> Command {
        let home = tempfile::tempdir_in(&self.folder).unwrap().keep();
        let mut command = Command::new("bash");
        command.arg("-euc").arg(format!(". \"$SCRIPTS/common.sh\"; . \"$SCRIPTS/{}.sh\"; {call}", self.kind));
        command.env_clear().env("PATH", std::env::var("PATH").unwrap()).env("HOME", &home).current_dir(home);
        command.envs([("SCRIPTS", SCRIPTS), ("TOKEN", TOKEN), ("ORIGIN", &self.origin), ("CARGO", env!("CARGO"))]);
        if std::env::var_os("DATAD_TEST_TIERS").is_some() {
            // A lower tier does not know the host of the origin, so it cannot select a mirror by it. This one has no tokens.
            command.envs([("NAME_MIRROR", "1"), ("SUBJECT", "anonymous")]);
        }
        command.env("ROOT", self.folder.path().join("root")).env("PORT", self.port.to_string()).kill_on_drop(true);
        command
    }

    /// Returns the last line of the output.
    async fn run(&self, call: &str) -> String {
        let output = self.command(call).output().await.unwrap();
        let [out, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(output.status.success(), "{call}: {out}{error}");
        out.lines().last().unwrap_or_default().to_owned()
    }

    async fn install(&self, client: &str, port: u16) -> String {
        self.install_with("", client, port).await
    }

    async fn install_with(&self, setup: &str, client: &str, port: u16) -> String {
        let tls = Tls::before_address(([127, 0, 0, 1], port).into()).await;
        let (https, ca, kind) = (tls.https(), tls.authority(), self.kind);
        let urls = format!("NODE=127.0.0.1:{port} URL=http://$NODE/{kind} HTTPS={https}/{kind}");
        self.run(&format!("{setup} {urls} CA='{}'; with_{client}", ca.display())).await
    }

    async fn lower_tier(&self, upper: &Cluster) -> Cluster {
        let ports = [port()].into_iter().chain(upper.nodes.iter().map(|node| node.http));
        let urls: Vec<_> = ports.map(|port| format!("http://127.0.0.1:{port}")).collect();
        let mirror = format!("{0}={1}/{0}", self.kind, urls[0]);
        Cluster::start_with(2, &config(), &["--mirror", &mirror, "--upstream-urls", &urls.join(",")], Serve::send_token)
            .await
    }

    async fn cluster(&self) -> Cluster {
        let files = [("rules", RULES.to_owned()), ("tokens", format!("ci {}", hex::encode(Sha256::digest(TOKEN))))];
        let [rules, tokens] = files.map(|(name, text)| {
            let path = self.folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
            path.display().to_string()
        });
        let mirror = format!("{}={} max-age=200ms", self.kind, self.origin);
        Cluster::start(3, &config(), &["--mirror", &mirror, "--auth", "tokens", "--rules", &rules, "--tokens", &tokens])
            .await
    }
}

async fn proxy(listener: TcpListener, port: u16, downloads: Downloads) {
    let router = Router::new().fallback(async move |head: Parts, body: Bytes| {
        let agent = head.headers.get("user-agent").map_or("", |agent| agent.to_str().unwrap());
        let download = (head.method == "GET").then(|| (agent.to_owned(), head.uri.path().to_owned()));
        let Ok(mut answer) = send(port, Request::from_parts(head, Full::new(body))).await else {
            return StatusCode::BAD_GATEWAY.into_response();
        };
        if let Some(download) = download.filter(|_| answer.status == 200) {
            *downloads.lock().unwrap().entry(download).or_default() += 1;
        }
        answer.headers.remove("transfer-encoding");
        (answer.status, answer.headers, answer.body).into_response()
    });
    axum::serve(listener, router).await.unwrap();
}

/// The paths of artifacts contain `artifact`.
async fn installs(kind: &'static str, server: &str, client: &str, artifact: &str) {
    let (listener, downloads) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Downloads::default());
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let script = Script { kind, folder: tempfile::tempdir().unwrap(), port: port(), origin };
    let _proxy = AbortOnDropHandle::new(tokio::spawn(proxy(listener, script.port, downloads.clone())));
    let mut server = script.command(server).spawn().unwrap();
    let mut cluster = script.cluster().await;
    let lower =
        if std::env::var_os("DATAD_TEST_TIERS").is_some() { Some(script.lower_tier(&cluster).await) } else { None };
    let ports: Vec<u16> = lower.as_ref().unwrap_or(&cluster).nodes.iter().map(|node| node.http).collect();
    eventually("the origin listens", || async { get(script.port, "/").await.is_ok() }).await;

    script.run("publish 1.0.0").await;
    let count = std::env::var("DATAD_TEST_INSTALLS").map_or(3, |count| count.parse().unwrap());
    let cold = join_all(ports.iter().cycle().take(count).map(|port| script.install(client, *port))).await;
    assert_eq!(cold, vec!["1.0.0"; count]);
    let fetched = downloads.lock().unwrap().clone();
    let artifacts = fetched.iter().filter(|((_, path), _)| path.contains(artifact));
    assert_eq!(artifacts.map(|(_, count)| *count).max(), Some(1), "{fetched:?}");
    assert!(fetched.keys().all(|(agent, _)| agent.starts_with("datad-gossip/")), "{fetched:?}");

    script.run("publish 1.1.0").await;
    eventually("the new version", || async { script.install(client, ports[0]).await == "1.1.0" }).await;

    cluster.until_converged().await;
    server.kill().await.unwrap();
    cluster.nodes[0].kill9();
    assert_eq!(script.install(client, ports[1]).await, "1.1.0");
}

/// A changed index of 1.5 MB arrives at 20 KB a second. No client may retry, at any node of either tier.
async fn installs_from_a_slow_index(kind: &'static str, index: &str, clients: &[&str]) {
    let port = port();
    let script =
        Script { kind, folder: tempfile::tempdir().unwrap(), port, origin: format!("http://127.0.0.1:{port}") };
    let slow = "nginx_rules+=' limit_rate 20k; location ~ [.]whl$ { limit_rate 0; }'; serve";
    let _server = script.command(slow).spawn().unwrap();
    let upper = script.cluster().await;
    let lower = script.lower_tier(&upper).await;
    eventually("the origin listens", || async { get(script.port, "/").await.is_ok() }).await;
    script.run("publish 1.0.0").await;
    assert_eq!(script.install(clients[0], lower.nodes[0].http).await, "1.0.0");
    upper.until_stored().await;
    lower.until_stored().await;

    script.run(&format!("publish 1.1.0; printf '%1500000s' '' >>\"$ROOT/{index}\"")).await;
    // The copies expire after 200 ms.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut installs = Vec::new();
    for node in upper.nodes.iter().chain(&lower.nodes) {
        for client in clients {
            installs.push(script.install_with(NO_RETRIES, client, node.http));
        }
    }
    let versions = join_all(installs).await;
    assert!(versions.iter().all(|version| version == "1.1.0"), "{versions:?}");
}

#[tokio::test]
#[ignore = "tests/long mirrors"]
async fn clients_wait_for_an_index_that_arrives_at_20_kb_a_second() {
    tokio::join!(
        installs_from_a_slow_index("pypi", "simple/demo/index.json", &["pip", "uv"]),
        installs_from_a_slow_index("npm", "demo.json", &["npm"]),
        installs_from_a_slow_index("cargo", "de/mo/demo", &["cargo"]),
    );
}

macro_rules! clients {
    ($($(#[$attribute:meta])* $client:ident: $kind:literal, $server:literal, $artifact:literal;)*) => {
        $(#[tokio::test]
        $(#[$attribute])*
        async fn $client() {
            installs($kind, $server, stringify!($client), $artifact).await;
        })*
    };
}

clients! {
    pip: "pypi", "serve", ".whl";
    npm: "npm", "serve", ".tgz";
    skopeo: "oci", "serve", "sha256:";
    apt: "apt", "serve", ".deb";
    cargo: "cargo", "serve", ".crate";
    #[ignore = "tests/long mirrors"] uv: "pypi", "serve_pypiserver", ".whl";
    #[ignore = "tests/long mirrors"] npm_ci: "npm", "serve_verdaccio", ".tgz";
    #[ignore = "tests/long mirrors"] pnpm: "npm", "serve_verdaccio", ".tgz";
    #[ignore = "tests/long mirrors"] containerd: "oci", "serve", "sha256:";
    #[ignore = "tests/long mirrors"] huggingface_hub: "hf", "serve", "/storage/";
    #[ignore = "tests/long mirrors"] go: "go", "serve", ".zip";
    #[ignore = "tests/long mirrors"] mvn: "maven", "serve", ".jar";
    #[ignore = "tests/long mirrors"] micromamba: "conda", "serve", ".tar.bz2";
    #[ignore = "tests/long mirrors"] micromamba_shards: "conda", "serve_shards", ".tar.bz2";
}
