//! Real `hg` against a cluster that runs `examples/exec/hg.sh`.

use std::{path::Path, process::Stdio, sync::Mutex};

use futures::future::join_all;
use tokio::process::{Child, Command};

use crate::harness::{Cluster, QUICK, Serve, eventually, get, port};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/exec/hg.sh");

fn command(program: &str, dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
    command.env("HGRCPATH", "").env("HGUSER", "test").kill_on_drop(true);
    command
}

async fn hg(dir: &Path, args: &[&str]) {
    let output = command("hg", dir, args).output().await.unwrap();
    assert!(output.status.success(), "hg {args:?}: {output:?}");
}

fn server(program: &str, dir: &Path, args: &[&str]) -> Child {
    command(program, dir, args).stdout(Stdio::null()).spawn().unwrap()
}

#[tokio::test]
async fn hg_reads_at_any_node_with_one_origin_fetch_and_one_node_killed() {
    let (folder, origin_port) = (tempfile::tempdir().unwrap(), port());
    let (dir, origin) = (folder.path(), folder.path().join("origin/org/repo"));
    let read = |path: &str| std::fs::read_to_string(dir.join(path)).unwrap();
    let commit = async |content: &str| {
        std::fs::write(origin.join("a file"), content).unwrap();
        hg(&origin, &["commit", "--addremove", "--message", content]).await;
    };
    hg(dir, &["init", "origin/org/repo"]).await;
    commit("first").await;
    std::fs::write(dir.join("conf"), "[paths]\n/ = origin/**\n").unwrap();
    let args =
        ["serve", "--web-conf=conf", "--address=127.0.0.1", "--accesslog=log", "--port", &origin_port.to_string()];
    let servers = Mutex::new(vec![(origin_port, server("hg", dir, &args))]);
    let mut cluster = Cluster::start_with(3, QUICK, &["--exec", PROGRAM, "--key-depth", "2"], |node| {
        let (port, exec) = (port(), node.data.join("exec"));
        servers
            .lock()
            .unwrap()
            .push((port, server(PROGRAM, dir, &["serve", exec.to_str().unwrap(), &port.to_string()])));
        node.with("--data-url", &format!("http://127.0.0.1:{port}/"));
        node.with_variable("ORIGIN", &format!("http://127.0.0.1:{origin_port}"));
    })
    .await;
    let servers = servers.into_inner().unwrap();
    for (port, _) in &servers {
        eventually("hg serves", || async { get(*port, "/").await.is_ok() }).await;
    }

    let clone = async |node: &Serve| {
        hg(dir, &["clone", &format!("http://127.0.0.1:{}/org/repo/", node.http), &node.name]).await
    };
    join_all(cluster.nodes.iter().map(clone)).await;
    let holders = cluster.until_held("org/repo", 2).await;
    cluster.by_name_mut(&holders[0]).kill9();
    for node in cluster.running() {
        assert_eq!(read(&format!("{}/a file", node.name)), "first");
        assert_eq!(get(node.http, "/org/repo/raw-file/tip/a%20file").await.unwrap().text(), "first");
        assert!(get(node.http, "/org/repo/archive/tip.zip").await.unwrap().text().contains("/a file"));
    }
    let survivor = cluster.by_name(&holders[1]);
    let third = &cluster.other_than(&holders).name;
    eventually("the copy is replaced", || async { survivor.ready_holders("org/repo").await.contains(third) }).await;
    assert_eq!(read("log").matches("cmd=getbundle").count(), 1);
    assert_eq!(get(survivor.http, "/org/absent?cmd=capabilities").await.unwrap().status, 404);

    commit("second").await;
    survivor.ask(&["update", "org/repo", "--wait"]).await.unwrap();
    for node in cluster.running() {
        hg(&dir.join(&node.name), &["pull", "--update"]).await;
        assert_eq!(read(&format!("{}/a file", node.name)), "second");
    }
    assert_eq!(read("log").matches("cmd=getbundle").count(), 2);
}
