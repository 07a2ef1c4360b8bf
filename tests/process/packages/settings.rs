//! Adding mirrors to a cluster.

use super::{
    config, get,
    harness::{Cluster, command, eventually},
    mock::{Mock, response},
};

#[tokio::test]
async fn a_rolling_restart_adds_a_mirror_beside_git() {
    let origin = Mock::start(None, |request| (request.path() == "/a.conda").then(|| response(200, &[], "a"))).await;
    let mut cluster = Cluster::start(2, &config(), &["--git", &origin.git_template()]).await;
    let port = cluster.nodes[0].http;
    for (node, status) in [(0, 503), (1, 200)] {
        cluster.nodes[node].sigterm().await;
        cluster.nodes[node].with("--mirror", &format!("conda={}", origin.url));
        cluster.nodes[node].restart().await;
        cluster.until_members_are(2).await;
        eventually("the status", || async { get(port, "/conda/a.conda").await.status == status }).await;
    }
    assert_eq!(origin.count(|_| true), 1);
    assert!(get(port, "/-/metrics").await.text().contains("datad_mirror_misses_total{mirror=\"conda\"} 1"));
    let setup = cluster.nodes[0].ask(&["setup"]).await.unwrap();
    for line in [format!("url.http://127.0.0.1:{port}/.insteadOf {}/git/", origin.url), format!(":{port}/conda")] {
        assert!(setup.contains(&line), "{setup}");
    }
}

#[test]
fn invalid_and_colliding_mirrors_are_usage_errors() {
    for (options, reason) in [
        ("--mirror npm=http://a.invalid npm:pypi=http://b.invalid", "two mirrors use the prefix /npm/"),
        ("--mirror oci=http://a.invalid --git /{key} --files . --files-prefix v2/a", "collides with --files-prefix"),
        ("--mirror go=http://a.invalid --git /{key} --git-origin go/=/{key}", "collides with --git-origin"),
        ("--mirror gem=http://a.invalid", "unknown kind"),
        ("--mirror a/b:npm=http://a.invalid", "invalid mirror name"),
        ("--mirror npm", "expected KIND=URL"),
    ] {
        let mut check = std::process::Command::new(command());
        let output =
            check.args(["check", "--name", "a", "--data", "unused"]).args(options.split(' ')).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(reason), "{options}: {error}");
    }
}
