//! The routes below `REPOSITORY/-/`, compared with git's own output.

mod archives;
mod cluster;
mod pages;
mod routes;

use std::path::Path;

use http::Request;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::Value;
use tokio::process::Command;

use super::REPO;
use crate::harness::{Answer, Cluster, QUICK, Serve, Upstream, get, send};

/// A cluster whose origin has the history of `history.sh`.
struct Lab {
    cluster: Cluster,
    upstream: Upstream,
    work: tempfile::TempDir,
}

impl Lab {
    async fn start(nodes: usize, settings: &str) -> Self {
        Self::start_with(nodes, settings, "sha1").await
    }

    async fn start_with(nodes: usize, settings: &str, hash: &str) -> Self {
        let (upstream, work) = (Upstream::start().await, tempfile::tempdir().unwrap());
        let (history, bare) = (include_str!("history.sh"), upstream.bare(REPO));
        let publish = format!("git clone --bare . {bare:?}; git remote add origin {bare:?}");
        shell(work.path(), &format!("export GIT_DEFAULT_HASH={hash}\n{history}{publish}")).await;
        let settings = format!("{QUICK}validation_timeout = '20s'\n{settings}");
        let own_time_zone = |node: &mut Serve| node.with_variable("TZ", &format!("ZONE+{}", &node.name[1..]));
        let cluster = Cluster::start_with(nodes, &settings, &["--git", &upstream.git_template()], own_time_zone).await;
        Self { cluster, upstream, work }
    }

    /// Restarts the first node with a git that runs the shell command `prelude` first.
    async fn wrap_git(&mut self, prelude: &str) {
        let script = format!(
            r#"mkdir bin; printf '#!/bin/sh\n%s\nexec %s "$@"\n' '{prelude}' "$(command -v git)" >bin/git
            chmod +x bin/git; echo "$PWD/bin:$PATH""#
        );
        let path = self.text(&script).await;
        let node = &mut self.cluster.nodes[0];
        node.kill9();
        node.with_variable("PATH", &path);
        node.restart().await;
    }

    /// Runs a script in the work tree.
    async fn run(&self, script: &str) -> Vec<u8> {
        shell(self.work.path(), script).await
    }

    async fn text(&self, script: &str) -> String {
        String::from_utf8_lossy(&self.run(script).await).trim_end().to_owned()
    }

    fn node(&self) -> &Serve {
        self.cluster.running().next().unwrap()
    }

    fn url(&self, route: &str) -> String {
        format!("http://127.0.0.1:{}/{REPO}/-/{route}", self.node().http)
    }

    async fn get(&self, route: &str) -> Answer {
        let response = request(self.node(), route, &[]).await;
        assert_eq!(response.status, 200, "{route}: {}", response.text());
        response
    }

    /// Returns the items of the list `field` on all pages.
    async fn list(&self, route: &str, field: &str) -> Vec<Value> {
        let (mut response, mut items) = (self.get(route).await, Vec::new());
        loop {
            let page = parse(&response);
            items.extend_from_slice(page[field].as_array().unwrap());
            let Some(next) = page["next"].as_str() else { return items };
            assert_eq!(response.header("link"), format!("<{next}>; rel=\"next\""));
            response = get(self.node().http, next).await.unwrap();
        }
    }
}

async fn request(node: &Serve, route: &str, headers: &[(&str, &str)]) -> Answer {
    let request = Request::get(format!("/{REPO}/-/{route}"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    send(node.http, request.body(String::new()).unwrap()).await.unwrap()
}

/// Runs a script without this machine's settings, and returns its output.
async fn shell(dir: &Path, script: &str) -> Vec<u8> {
    let mut command = Command::new("bash");
    command.args(["-e", "-o", "pipefail", "-c", script]).current_dir(dir).env_clear().kill_on_drop(true);
    command.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", dir).env("GIT_CONFIG_NOSYSTEM", "1");
    command.envs([("GIT_AUTHOR_NAME", "Author"), ("GIT_COMMITTER_NAME", "Committer"), ("EMAIL", "test@example.com")]);
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    output.stdout
}

fn parse(response: &Answer) -> Value {
    serde_json::from_slice(&response.body).unwrap()
}

/// Joins the values at space-separated JSON pointers with spaces. Null becomes `-`, as in git's output.
fn fields(item: &Value, pointers: &str) -> String {
    let field = |pointer| match item.pointer(&format!("/{pointer}")).unwrap() {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    };
    pointers.split(' ').map(field).collect::<Vec<_>>().join(" ")
}

fn table(items: &[Value], pointers: &str) -> String {
    items.iter().map(|item| fields(item, pointers)).collect::<Vec<_>>().join("\n")
}

fn exact_path(item: &Value) -> Vec<u8> {
    item["path_encoded"].as_str().map_or_else(|| fields(item, "path").into(), |path| percent_decode_str(path).collect())
}

fn encoded(path: &[u8]) -> String {
    percent_encode(path, NON_ALPHANUMERIC).to_string().replace("%2F", "/").replace("%2D", "-")
}

async fn metric(node: &Serve, name: &str) -> u64 {
    let metrics = get(node.http, "/-/metrics").await.unwrap().text();
    let line = metrics.lines().find(|line| !line.starts_with('#') && line.contains(name)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}
