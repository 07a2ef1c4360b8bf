//! A build cache. `/COMMIT/TARGET` serves the result of `make TARGET` at that commit. The first request runs `make` on
//! one node, concurrent requests wait for it, and two nodes store the result.
//!
//! ```sh
//! cargo run --no-default-features --features files,gateway --example build_cache -- . target/builds   # prints how to start further processes
//! curl http://127.0.0.1:8080/$(git rev-parse HEAD)/examples/exec/crates      # make has a rule for files that end in .sh
//! ```

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use axum::{
    Router,
    extract::{Request, State},
    http::StatusCode,
    response::Response,
};
use bytes::Bytes;
use datad_gossip::{
    Client, ClusterKey, Credentials, Node,
    config::{NodeConfig, Profile},
    key::Key,
    provider::UpdateError,
    providers::Files,
};
use tokio::{net::TcpListener, process::Command};
use tower::ServiceExt;

/// How long a build may take, and a request may wait for it.
const BUILD_TIMEOUT: Duration = Duration::from_secs(600);
/// The client gets this much of the end of a failed build's output.
const OUTPUT_BYTES: usize = 2_000;
/// Builds target `$3` at commit `$2` of repository `$1`.
const BUILD: &str = r#"exec 2>&1; git -C "$1" archive "$2" | tar -x && exec make "$3""#;

/// Splits a key into commit and target. Both become command arguments, so they are validated strictly.
fn parse(key: &Key) -> Option<(&str, &str)> {
    let (commit, target) = key.as_str().split_once('/')?;
    let is_hash = commit.len() == 40 && commit.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_path = target.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    (is_hash && is_path).then_some((commit, target))
}

/// Runs the build for `key` in a temporary folder.
async fn build(repository: PathBuf, key: Key) -> Result<Bytes, UpdateError> {
    let refusal = || UpdateError::Forbidden("expected COMMIT/TARGET, with all 40 digits of the commit".to_owned());
    let (commit, target) = parse(&key).ok_or_else(refusal)?;
    let folder = tempfile::tempdir()?;
    let mut shell = Command::new("sh");
    shell.args(["-c", BUILD, "build"]).arg(repository).args([commit, target]).current_dir(&folder);
    // A cancelled build stops after its current step.
    let output = shell.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if !output.status.success() {
        let end = &output.stdout[output.stdout.len().saturating_sub(OUTPUT_BYTES)..];
        return Err(UpdateError::Failed(format!("the build failed\n{}", String::from_utf8_lossy(end).trim_end())));
    }
    let result = tokio::fs::read(folder.path().join(target)).await;
    Ok(result.map_err(|error| UpdateError::Failed(format!("make did not produce the target file: {error}")))?.into())
}

pub(crate) async fn start(
    name: &str,
    repository: &Path,
    results: &Path,
    secret: &ClusterKey,
    seeds: Vec<String>,
) -> anyhow::Result<Node> {
    let repository = repository.canonicalize()?;
    let results = Files::keep(move |key| build(repository.clone(), key), results.join(name))?;
    let config = NodeConfig {
        listen: "127.0.0.1:0".parse()?,
        seeds,
        request_timeout: BUILD_TIMEOUT,
        fetch_stall_timeout: BUILD_TIMEOUT,
        update_timeout: BUILD_TIMEOUT,
        profile: Profile::local(),
        ..NodeConfig::default()
    };
    let builder = Node::builder(name.parse()?).config(config).credentials(Credentials::ClusterKey(secret.clone()));
    Ok(builder.provider(Arc::new(results)).start().await?)
}

/// Responds with the build result or the error.
async fn respond(State(client): State<Client>, request: Request) -> Result<Response, (StatusCode, String)> {
    let key = Key::from_path(request.uri().path()).map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;
    let response = client.transport_for_key(key).oneshot(request).await;
    Ok(response.map_err(|error| (error.status(), format!("{error}\n")))?.map(axum::body::Body::new))
}

pub(crate) fn routes(client: Client) -> Router {
    Router::new().fallback(respond).with_state(client)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let repository = arguments.next().context("which repository?")?;
    let results = arguments.next().context("missing argument: the results folder")?;
    let http: SocketAddr = arguments.next().unwrap_or_else(|| "127.0.0.1:8080".to_owned()).parse()?;
    let secret = arguments.next().map_or_else(|| Ok(ClusterKey::generate()), |text| ClusterKey::parse(&text))?;
    let listener = TcpListener::bind(http).await.context("cannot bind the HTTP address")?;
    let http = listener.local_addr()?;
    let name = format!("node-{}", http.port());
    let node = start(&name, repository.as_ref(), results.as_ref(), &secret, arguments.collect()).await?;
    let (next, secret) = (http.port() + 1, secret.to_text());
    println!("another one: build_cache {repository} {results} 127.0.0.1:{next} {secret} {}", node.address());
    tokio::select! {
        served = axum::serve(listener, routes(node.client())) => served?,
        stopped = tokio::signal::ctrl_c() => stopped?,
    }
    node.shutdown().await;
    Ok(())
}
