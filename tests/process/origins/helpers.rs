//! Tokens from credential helpers and GitHub Apps.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::future::join_all;

use super::{
    harness::{Checkout, Cluster, Upstream, eventually, get},
    mock::{Mock, response},
};

fn basic(login: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(login))
}

async fn node(options: &[&str], credentials: &str) -> Cluster {
    Cluster::start_with(1, "", options, |node| node.with_variable("DATAD_ORIGIN_CREDENTIALS", credentials)).await
}

/// Returns the credentials of `url`: a helper that counts its runs in `folder`, and runs `script` there.
fn helper(url: &str, folder: &Path, script: &str) -> String {
    format!("{} helper !f() {{ cd {}; echo >>runs; echo username=me; {script}; }}; f\n", &url[7..], folder.display())
}

fn runs(folder: &Path) -> usize {
    fs::read(folder.join("runs")).unwrap_or_default().len()
}

#[tokio::test]
async fn a_token_is_reused_until_the_origin_rejects_it() {
    let upstream = Upstream::start().await;
    upstream.create("repo", &[("file", b"")]).await;
    for (option, url) in [("--git", upstream.git_template()), ("--files", upstream.files_url())] {
        let folder = tempfile::tempdir().unwrap();
        let script = "echo password=$(cat token); echo password_expiry_utc=$(($(date +%s) + 43200))";
        let cluster = node(&[option, &url], &helper(&upstream.url(), folder.path(), script)).await;
        let port = cluster.nodes[0].http;
        for (count, token) in [(1, "one"), (2, "two")] {
            fs::write(folder.path().join("token"), token).unwrap();
            upstream.set_authorization(&basic(&format!("me:{token}")));
            upstream.commit("repo", &[("file", token.as_bytes())]).await;
            for number in 0..5 {
                let name = format!("{token}{number}");
                upstream.put_file(&name, token, "text/plain");
                let read = match option {
                    "--git" => Checkout::clone(port, "/repo", &[]).await.unwrap().read("file"),
                    _ => get(port, &format!("/{name}")).await.unwrap().text(),
                };
                assert_eq!(read, token, "{option}");
            }
            assert_eq!(runs(folder.path()), count, "{option}");
            cluster.until_stored().await;
        }
    }
}

#[tokio::test]
async fn a_failing_helper_runs_once_and_delays_only_its_host() {
    let start = || Mock::start(None, |_| Some(response(200, &[], "content")));
    let (good, bad) = tokio::join!(start(), start());
    let [working, failing] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let fails = "while [ -e runs ] && [ ! -e go ]; do sleep 0.1; done; echo canary >&2; exit 3";
    let credentials = helper(&good.url, working.path(), "echo password=p") + &helper(&bad.url, failing.path(), fails);
    let cluster = node(&["--mirror", &format!("good:files={},bad:files={}", good.url, bad.url)], &credentials).await;
    let port = cluster.nodes[0].http;
    let waiting = join_all((0..12).map(|number| async move { get(port, &format!("/bad/{number}")).await.unwrap() }));
    let (failures, ()) = tokio::join!(waiting, async {
        eventually("the helper runs", || async { runs(failing.path()) > 0 }).await;
        assert_eq!(get(port, "/good/a").await.unwrap().text(), "content");
        fs::write(failing.path().join("go"), "").unwrap();
    });
    for failure in failures {
        assert!(failure.text().contains("status 3") && !failure.text().contains("canary"), "{}", failure.text());
    }
    assert_eq!(runs(failing.path()), 1);
    assert!(!cluster.nodes[0].log().contains("canary"));
}

#[tokio::test]
async fn a_github_app_follows_renames_replaces_revoked_tokens_and_reads_public_repositories() {
    let upstream = Upstream::start().await;
    let generation = Arc::new(AtomicUsize::new(0));
    let is_public = Arc::new(AtomicBool::new(true));
    let state = (generation.clone(), is_public.clone());
    let forge = Mock::start(Some(&upstream), move |request| {
        let token = state.0.load(SeqCst);
        let sent = request.header("authorization");
        match request.path().strip_prefix("/api/v3/") {
            _ if request.path().contains("/org/gone") && !state.1.load(SeqCst) => Some(response(404, &[], "")),
            Some("repos/org/gone/installation") => Some(response(200, &[], r#"{"id":7}"#)),
            Some("repos/org/old/installation") => {
                Some(response(301, &[("location", "/api/v3/repositories/1/installation")], ""))
            }
            Some("repositories/1/installation") if sent.starts_with("Bearer ") => {
                Some(response(200, &[], r#"{"id":7}"#))
            }
            Some("app/installations/7/access_tokens") => Some(response(201, &[], format!(r#"{{"token":"{token}"}}"#))),
            Some(_) => Some(response(404, &[], "")),
            None if request.path().contains("/other/") => (!state.1.load(SeqCst)).then(|| response(404, &[], "")),
            None => (sent != basic(&format!("x-access-token:{token}"))).then(|| response(401, &[], "")),
        }
    })
    .await;
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("app.pem");
    let mut keygen = std::process::Command::new("ssh-keygen");
    assert!(
        keygen
            .args(["-q", "-t", "rsa", "-b", "2048", "-m", "PEM", "-N", "", "-f"])
            .arg(&key)
            .status()
            .unwrap()
            .success()
    );
    let cluster = node(&["--git", &forge.git_template()], &format!("127.0.0.1 app 42 {}", key.display())).await;
    let node = &cluster.nodes[0];
    for name in ["org/old", "other/public"] {
        upstream.create(name, &[("file", b"")]).await;
        for text in ["one", "two"] {
            upstream.commit(name, &[("file", text.as_bytes())]).await;
            assert_eq!(Checkout::clone(node.http, &format!("/{name}"), &[]).await.unwrap().read("file"), text);
            generation.fetch_add(1, SeqCst);
        }
    }
    assert_eq!(forge.count(|request| request.path().ends_with("public/installation")), 1);
    upstream.create("org/gone", &[("file", b"")]).await;
    Checkout::clone(node.http, "/org/gone", &[]).await.unwrap();
    cluster.until_stored().await;
    is_public.store(false, SeqCst);
    let error = node.ask(&["update", "other/public", "--wait"]).await.unwrap_err();
    assert!(error.contains("not installed"), "{error}");
    assert!(Checkout::clone(node.http, "/org/gone", &[]).await.is_err_and(|error| error.contains("HTTP 404")));
    eventually("the deletion is noticed", || async {
        node.ask(&["keys", "--deleted"]).await.unwrap().contains("org/gone")
    })
    .await;
}
