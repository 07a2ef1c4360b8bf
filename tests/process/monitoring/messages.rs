//! What commands tell the operator in less common situations.

use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use super::super::harness::{Cluster, Dev, QUICK, Serve, Upstream, command, eventually, get};

async fn assert_prints(node: &Serve, arguments: &[&str], expected: &str) {
    let output = node.ask(arguments).await.unwrap();
    assert!(output.contains(expected), "{arguments:?}: {output}");
}

#[tokio::test]
async fn changes_say_what_they_did_not_affect() {
    let origin = Upstream::start().await;
    origin.put_file("a/file", "content", "text/plain");
    let mut cluster = Cluster::start(2, QUICK, &["--files", &origin.files_url()]).await;
    let node = &cluster.nodes[0];
    get(node.http, "/a/file").await.unwrap();
    cluster.until_held("a/file", 2).await;
    assert_prints(node, &["forget", "typo"], "recorded by n1 n2\nnote: no node has typo").await;
    assert_prints(node, &["unpin", "a/*"], "recorded by n1 n2\nnote: a/* was not pinned").await;
    node.ask(&["pin", "a/*"]).await.unwrap();
    assert_prints(node, &["unpin", "a/file"], "still covered by another pin").await;
    assert_eq!(node.ask(&["unpin", "a/*"]).await.unwrap(), "recorded by n1 n2\n");

    cluster.nodes[1].kill9();
    let node = &cluster.nodes[0];
    eventually("n2 is dead", || async { node.state_of("n2").await == "dead" }).await;
    assert_prints(node, &["update", "a/file", "--wait"], "n2    skipped: it is dead").await;
    assert_prints(node, &["update", "a/*", "--wait"], "up to date; n2 skipped: it is dead").await;
    assert!(!node.ask(&["forget", "a/file"]).await.unwrap().contains("note"));
}

#[tokio::test]
async fn a_node_does_not_count_itself_as_an_unreachable_seed() {
    let origin = Upstream::start().await;
    let files = ["--files", &origin.files_url()];
    let cluster = Cluster::start_with(2, QUICK, &files, |node| node.add_seeds(&[node.port])).await;
    let node = &cluster.nodes[1];
    eventually("the seeds are tried", || async { node.ask(&["status"]).await.unwrap().contains("1 of 1 reachable") })
        .await;
    assert!(get(node.http, "/-/metrics").await.unwrap().text().contains("datad_seeds{state=\"silent\"} 0"));
}

#[tokio::test]
async fn stopping_dev_after_a_death_is_no_mass_failure() {
    let folder = tempfile::tempdir().unwrap();
    let mut program = Command::new(command());
    program.args(["dev", "--http", "127.0.0.1:0", "--files"]).arg(folder.path());
    let mut dev = Dev::start(program).await;
    for node in dev.nodes() {
        let members = async || get(node.port(), "/-/members").await.unwrap().text();
        eventually("all serve", || async { members().await.matches("\"serving\"").count() == 3 }).await;
    }
    kill_process(Pid::from_raw(dev.nodes()[1].pid).unwrap(), Signal::KILL).unwrap();
    eventually("both notice", || async { dev.log().matches("node-2 is dead").count() >= 2 }).await;
    dev.stop();
    assert_eq!(dev.until_exit().await, Some(0));
    assert!(!dev.log().contains("paused repairs"), "{}", dev.log());
}

#[tokio::test]
async fn setup_names_the_registry_and_the_login_of_private_mirrors() {
    let (origin, folder) = (Upstream::start().await, tempfile::tempdir().unwrap());
    let files = [("rules", "anyone read npm/*\nci read *".to_owned()), ("tokens", format!("ci {}", "0".repeat(64)))];
    let [rules, tokens] = files.map(|(name, text)| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).display().to_string()
    });
    let mirrors = format!("oci={0},npm={0},pypi={0}", origin.url());
    let options = ["--mirror", &mirrors, "--auth", "tokens", "--rules", &rules, "--tokens", &tokens];
    let cluster = Cluster::start(1, QUICK, &options).await;
    let node = &cluster.nodes[0];
    assert_prints(node, &["setup", "oci"], &format!("prefix = \"{}\"", origin.address())).await;
    // Without `server`, containerd falls back to the origin after any error.
    assert_prints(node, &["setup", "oci"], "hosts.toml\nserver = \"http://127.0.0.1:").await;
    assert_prints(node, &["setup", "oci"], "header = { authorization = \"Bearer TOKEN\" }").await;
    assert_prints(node, &["setup", "pypi"], "machine 127.0.0.1 login USER password TOKEN").await;
    assert!(!node.ask(&["setup", "npm"]).await.unwrap().contains("login"));
}
