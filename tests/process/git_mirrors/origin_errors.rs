//! Pages, denials and rate limits of an origin are not taken for anything else, and an unsafe git is refused.

use std::{fs, os::unix::fs::PermissionsExt};

use super::*;
use crate::harness::command;

type Canned = (u16, &'static [(&'static str, &'static str)], &'static str);

const HTML: &[(&str, &str)] = &[("content-type", "text/html")];
const GIT: &[(&str, &str)] = &[("content-type", "application/x-git-upload-pack-advertisement")];
const SIGN_IN_PAGES: [Canned; 3] = [
    (200, HTML, "<html>Sign in</html>"),
    (203, HTML, "<html>\n\tSign in\n</html>\n"),
    (302, &[("location", "/welcome")], ""),
];

fn with_credentials(node: &mut Serve) {
    node.with_variable("DATAD_ORIGIN_CREDENTIALS", "127.0.0.1 node secret");
}

#[tokio::test]
async fn only_a_reference_advertisement_authorizes_a_client() {
    let upstream = Upstream::start().await;
    let forge = Forge::start(&upstream).await;
    let signed_in = |url: &str| url.replace("://", "://user:secret@");
    let cluster =
        Cluster::start_with(1, QUICK, &["--git", &forge.template(), "--auth", "origin"], with_credentials).await;
    let others: [Canned; 3] = [
        (204, &[], ""),
        (200, GIT, "<html></html>"),
        (200, GIT, "001e# service=git-upload-pack\n0000000fERR denied\n"),
    ];
    for (number, (status, headers, body)) in SIGN_IN_PAGES.into_iter().chain(others).enumerate() {
        let (key, node) = (format!("org/private{number}"), &cluster.nodes[0]);
        upstream.create(&key, &[("file", b"secret")]).await;
        forge.show_strangers(status, headers, body);
        assert_eq!(listing(node, &key).await.status, 401, "{status} {body}");
        ls_remote(&signed_in(&url(node).replace(REPO, &key)), 2).await.unwrap();
    }
}

#[tokio::test]
async fn a_denial_neither_deletes_nor_empties_a_mirror() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    let denials: [Canned; 2] = [(401, &[("www-authenticate", "Basic")], ""), (403, &[], "")];
    for (status, headers, body) in SIGN_IN_PAGES.into_iter().chain(denials) {
        lab.forge.show_strangers(status, headers, body);
        let error = node.ask(&["update", REPO, "--wait"]).await.unwrap_err();
        assert!(error.contains("credentials") && !error.contains("deleted"), "{status}: {error}");
        assert_eq!(listing(node, REPO).await.header("x-datad-validation"), "denied", "{status}");
        assert_eq!(stale_clone(node).await.read("file"), "first", "{status}");
        let without_copy = listing(node, &format!("org/unknown{status}")).await;
        assert_eq!(without_copy.status, if status == 302 { 403 } else { 404 }, "{status}");
    }
}

#[tokio::test]
async fn rejected_credentials_are_not_reported_as_a_missing_repository() {
    let upstream = Upstream::start().await;
    upstream.set_authorization("Bearer current");
    let cluster = Cluster::start_with(1, QUICK, &["--git", &upstream.git_template()], with_credentials).await;
    let response = listing(&cluster.nodes[0], REPO).await;
    assert!(response.status == 502 && response.text().contains("credentials"), "{}", response.text());
}

#[tokio::test]
async fn the_name_of_a_repository_does_not_affect_how_errors_are_classified() {
    let lab = Mirrored::start(1, "not_found_ttl = '10m'").await;
    let node = &lab.cluster.nodes[0];
    assert_eq!(listing(node, "org/objectbox").await.status, 404);
    let requests = lab.upstream.requests();
    assert_eq!(listing(node, "org/objectbox").await.status, 404);
    assert_eq!(lab.upstream.requests(), requests);

    lab.upstream.create("org/oauth2", &[("file", b"moved")]).await;
    lab.upstream.redirect("/git/org/old.git/info/refs", "/git/org/oauth2.git/info/refs?service=git-upload-pack");
    assert_eq!(Checkout::clone(node.http, "/org/old", &[]).await.unwrap().read("file"), "moved");
}

#[tokio::test]
async fn an_exhausted_quota_is_a_rate_limit() {
    let lab = Mirrored::start(1, "").await;
    let quota = [
        ("date", "Thu, 01 Jan 2026 00:00:00 GMT"),
        ("x-ratelimit-remaining", "0"),
        ("x-ratelimit-reset", "1767226200"),
    ];
    lab.forge.show_strangers(403, &quota, "");
    let response = listing(&lab.cluster.nodes[0], "org/other").await;
    assert_eq!(response.status, 503, "{}", response.text());
    assert!((500..=601).contains(&response.header("retry-after").parse::<u32>().unwrap()));
}

#[tokio::test]
async fn an_unsafe_git_is_refused_and_the_gaps_of_an_old_one_are_reported() {
    let bin = tempfile::tempdir().unwrap();
    let (program, real_path) = (bin.path().join("git"), std::env::var("PATH").unwrap());
    let install = |version: &str| {
        let script = format!(
            "#!/bin/sh\n[ \"$1\" = --version ] && exec echo git version {version}\nPATH='{real_path}' exec git \"$@\"\n"
        );
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    };
    let (path, template) =
        (format!("{}:{real_path}", bin.path().display()), format!("file://{}/{{key}}", bin.path().display()));
    install("2.34.1");
    let mut cluster =
        Cluster::start_with(1, QUICK, &["--git", &template], |node| node.with_variable("PATH", &path)).await;
    let mut doctor = tokio::process::Command::new(command());
    doctor.env("DATAD_CLUSTER_KEY_FILE", cluster.folder().join("cluster.key"));
    let node = &mut cluster.nodes[0];
    doctor.env("DATAD_LISTEN", format!("127.0.0.1:{}", node.port));
    doctor
        .args(["doctor", "--git", &template, "--http", &format!("127.0.0.1:{}", node.http), "--data"])
        .arg(&node.data);
    let output = doctor.env("PATH", &path).output().await.unwrap();
    for report in [node.log(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap()] {
        assert!(report.contains("fsync") && report.contains("address pinning"), "{report}");
    }
    node.kill9();
    install("2.31.8");
    node.start();
    assert!(!node.until_exit().await.success());
    assert!(node.log().contains("install git 2.32 or later"), "{}", node.log());
}
