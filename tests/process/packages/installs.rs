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
        let tls = Tls::before_address(([127, 0, 0, 1], port).into()).await;
        let (https, ca, kind) = (tls.https(), tls.authority(), self.kind);
        let urls = format!("NODE=127.0.0.1:{port} URL=http://$NODE/{kind} HTTPS={https}/{kind}");
        self.run(&format!("{urls} CA='{}'; with_{client}", ca.display())).await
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
