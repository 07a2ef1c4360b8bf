//! Adding mirrors to a cluster.

use super::{
    config, get,
    harness::{Cluster, command, eventually},
    mock::{Mock, response},
    request,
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

#[tokio::test]
async fn a_rolling_restart_adds_a_directory_and_a_bucket_beside_files() {
    let headers = [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
    let s3 = Mock::start(None, move |request| Some(response(200, &headers, request.path().to_owned()))).await;
    let [main, folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for name in ["a", ".hidden"] {
        std::fs::write(folder.path().join(name), "old").unwrap();
    }
    let mut cluster = Cluster::start_with(2, &config(), &["--files", main.path().to_str().unwrap()], |node| {
        for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
            node.with_variable(name, &s3.url);
        }
        node.with_variable("AWS_ALLOW_HTTP", "true");
        node.with_variable("AWS_ACCESS_KEY_ID", "id");
        node.with_variable("AWS_SECRET_ACCESS_KEY", "secret");
    })
    .await;
    let mirrors = format!("local:files={} max-age=0s,remote:files=s3://bucket/root", folder.path().display());
    let port = cluster.nodes[0].http;
    for (node, status) in [(0, 503), (1, 200)] {
        cluster.nodes[node].sigterm().await;
        cluster.nodes[node].with("--mirror", &mirrors);
        cluster.nodes[node].restart().await;
        cluster.until_members_are(2).await;
        eventually("the status", || async { get(port, "/local/a").await.status == status }).await;
    }
    std::fs::write(folder.path().join("a"), "newer").unwrap();
    for node in &cluster.nodes {
        assert_eq!(get(node.http, "/local/a").await.text(), "newer");
        assert_eq!(get(node.http, "/remote/b/c").await.text(), "/bucket/root/b/c");
    }
    assert_eq!(s3.count(|_| true), 1);
    for (method, path, status) in [("GET", "/local/.hidden", 404), ("GET", "/a", 404), ("PUT", "/local/a", 405)] {
        assert_eq!(request(port, method, path, &[]).await.status, status, "{path}");
    }
}

#[tokio::test]
async fn absolute_links_use_the_public_url() {
    let body = r#"{"dl":"/","versions":{"1":{"dist":{"tarball":"a.tgz"}}},"tags":[]}"#;
    let origin = Mock::start(None, move |_| Some(response(200, &[("link", "</a?last=b>; rel=next")], body))).await;
    let mirrors = format!("npm={0},cargo={0},oci={0}", origin.url);
    let cluster =
        Cluster::start(1, &config(), &["--mirror", &mirrors, "--public-url", "https://cache.example/x/"]).await;
    for (path, link) in [
        ("/npm/a", "npm/a/-/a-1.tgz"),
        ("/cargo/config.json", "cargo/crates"),
        ("/v2/a/tags/list", "v2/a/tags/list?last=b"),
    ] {
        let found = request(cluster.nodes[0].http, "GET", path, &[("x-forwarded-host", "other.example")]).await;
        assert!(
            (found.text() + found.header("link")).contains(&format!("https://cache.example/x/{link}")),
            "{found:?}"
        );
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
        ("--mirror npm=/srv", "expected an http"),
        ("--mirror npm", "expected KIND=URL"),
    ] {
        let mut check = std::process::Command::new(command());
        let output =
            check.args(["check", "--name", "a", "--data", "unused"]).args(options.split(' ')).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(reason), "{options}: {error}");
    }
}

#[tokio::test]
async fn stale_refuse_applies_to_a_web_server_and_a_directory() {
    let origin = super::registry::Registry::start().await;
    let folder = tempfile::tempdir().unwrap();
    origin.put("/a", "a");
    std::fs::write(folder.path().join("a"), "a").unwrap();
    let table = |name: &str, url: &str| {
        format!("[mirror.{name}]\nkind = 'files'\nurl = '{url}'\nmax_age = '0s'\nstale = 'refuse'\n")
    };
    let settings = [config(), table("web", &origin.url), table("local", folder.path().to_str().unwrap())].concat();
    let cluster = Cluster::start(1, &settings, &[]).await;
    let port = cluster.nodes[0].http;
    for status in [200, 503] {
        for path in ["/web/a", "/local/a"] {
            assert_eq!(get(port, path).await.status, status, "{path}");
        }
        cluster.until_stored().await;
        origin.state().outage = Some(500);
        let _ = std::fs::remove_dir_all(folder.path());
    }
}
