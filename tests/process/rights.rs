//! Readers with rights: real git and the program's own commands, at any node, while the rules change; and how long a
//! refusal takes.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, process::Command};

use super::gateway::jwt;
use super::harness::{Browser, Checkout, Cluster, QUICK, Serve, Upstream, command, eventually, get, git, send};

/// How many times each key is asked for to compare the times.
const TIMES: usize = 2_000;
/// The part by which the medians may differ, and in how many rounds they may differ by more.
const ALIKE: f64 = 0.1;
const ROUNDS: usize = 4;

/// Nodes with these rules, and a folder with the rules, the tokens and `alice.token`.
async fn cluster(count: usize, upstream: &Upstream, rules: &str) -> (Cluster, tempfile::TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let made = Command::new(command()).args(["token", "alice", "--out", &path("alice.token")]).output().await.unwrap();
    assert!(made.status.success(), "{made:?}");
    std::fs::write(path("tokens"), made.stdout).unwrap();
    std::fs::write(path("rules"), rules).unwrap();
    let ruled = |node: &mut Serve| {
        node.with("--auth", "tokens");
        node.with("--rules", &path("rules"));
        node.with("--tokens", &path("tokens"));
    };
    let cluster = Cluster::start_with(count, QUICK, &["--git", &upstream.git_template()], ruled).await;
    let token = std::fs::read_to_string(path("alice.token")).unwrap().trim().to_owned();
    (cluster, folder, token)
}

async fn clone_from(home: &Path, port: u16, path: &str, settings: &[&str]) -> Result<String, String> {
    let (url, to) = (format!("http://127.0.0.1:{port}{path}"), format!("{}", port));
    let cloned = git(home, [settings, &["clone", "--quiet", &url, &to]].concat()).await;
    let _ = std::fs::remove_dir_all(home.join(to));
    cloned
}

#[tokio::test]
async fn git_clones_what_its_user_may_read_and_nothing_else() {
    let upstream = Upstream::start().await;
    for key in ["org/repo", "other/secret"] {
        upstream.create(key, &[("file", b"content")]).await;
    }
    let (cluster, folder, token) = cluster(2, &upstream, "alice read org/*\n").await;
    let [one, two] = [0, 1].map(|number| cluster.nodes[number].http);

    let home = tempfile::tempdir().unwrap();
    let refused = clone_from(home.path(), one, "/org/repo", &[]).await.unwrap_err();
    assert!(refused.contains("could not read Username"), "git asks its user for a password: {refused}");
    let header = format!("http.extraHeader=Authorization: Bearer {token}");
    clone_from(home.path(), one, "/org/repo", &["-c", &header]).await.unwrap();
    let helper = format!("credential.helper=!f() {{ echo username=any; echo password={token}; }}; f");
    clone_from(home.path(), two, "/org/repo", &["-c", &helper]).await.unwrap();
    std::fs::write(home.path().join(".netrc"), format!("machine 127.0.0.1 login any password {token}\n")).unwrap();
    for port in [one, two] {
        clone_from(home.path(), port, "/org/repo", &[]).await.unwrap();
        let refused = clone_from(home.path(), port, "/other/secret", &[]).await.unwrap_err();
        assert!(refused.contains("403"), "{refused}");
    }
    assert_eq!((upstream.packs("org/repo"), upstream.advertised("other/secret")), (1, 0));

    let file = folder.path().join("alice.token").display().to_string();
    let own = ["--admin-token-file", &file];
    let ask = async |words: &[&str]| cluster.nodes[1].ask(&[words, &own].concat()).await;
    eventually("it is stored", || async { ask(&["locate", "org/repo"]).await.unwrap().contains("ready") }).await;
    assert_eq!(ask(&["keys"]).await.unwrap().trim(), "org/repo");
    let refused = ask(&["pin", "org/repo"]).await.unwrap_err();
    assert!(refused.contains("permission denied for alice"), "{refused}");
    assert!(cluster.nodes[1].log().contains("(alice)"), "the log names who wanted a change");

    let rules = folder.path().join("rules");
    std::fs::write(&rules, "alice raed other/*\nalice read org/*\n").unwrap();
    let node = &cluster.nodes[0];
    eventually("the node says what is wrong", async || node.log().contains("rules:1:7: `raed` is not a right")).await;
    clone_from(home.path(), one, "/org/repo", &[]).await.unwrap();
    std::fs::write(&rules, "alice read other/*\n").unwrap();
    eventually("the new rules hold", async || clone_from(home.path(), one, "/org/repo", &[]).await.is_err()).await;
    clone_from(home.path(), one, "/other/secret", &[]).await.unwrap();
    for node in &cluster.nodes {
        assert!(!node.log().contains(&token));
    }
}

#[tokio::test]
async fn those_who_may_read_a_repository_get_its_large_files() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("file", b"content")]).await;
    let oids = upstream.commit_large("org/repo", &[("one.bin", b"one")]).await;
    let (cluster, _folder, token) = cluster(2, &upstream, "alice read org/repo\n").await;
    let helper = format!("--config=credential.helper=!f() {{ echo username=any; echo password={token}; }}; f");
    for node in &cluster.nodes {
        let clone = Checkout::clone_large(node.http, "/org/repo", &[&helper]).await.unwrap();
        assert_eq!(clone.read("one.bin"), "one");
        let path = format!("/org/repo/info/lfs/objects/{}/3", oids[0]);
        assert_eq!(get(node.http, &path).await.unwrap().status, StatusCode::UNAUTHORIZED);
    }
}

#[tokio::test]
async fn a_token_of_an_issuer_counts_at_nodes_of_its_audience() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", "content", "text/plain");
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    std::fs::write(path("keys"), jwt::key_set(1)).unwrap();
    std::fs::write(path("rules"), "ci read *\n").unwrap();
    let signed = |node: &mut Serve| {
        node.with("--auth", "tokens");
        node.with("--rules", &path("rules"));
        node.with("--jwt-keys", &path("keys"));
        node.with("--jwt-issuer", jwt::ISSUER);
        node.with("--jwt-audience", if node.name == "n1" { "datad" } else { "other" });
    };
    let cluster = Cluster::start_with(2, QUICK, &["--files", &upstream.files_url()], signed).await;
    for (name, status) in [("n1", 200), ("n2", 401)] {
        let request =
            Request::get("/a").header("authorization", format!("Bearer {}", jwt::token(1, &serde_json::json!({}))));
        let answer = send(cluster.by_name(name).http, request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
        assert_eq!(answer.status, status, "{name}: {}", answer.text());
    }
}

/// The usual times of refusals for a held and a missing key.
async fn medians(sender: &mut SendRequest<Empty<Bytes>>, token: &str) -> [Duration; 2] {
    let mut took = [Vec::new(), Vec::new()];
    for _ in 0..TIMES {
        // In turns, so that both meet the same noise.
        for (took, key) in took.iter_mut().zip(["held", "none"]) {
            let request = Request::get(format!("/org/{key}/info/refs?service=git-upload-pack"))
                .header("host", "localhost")
                .header("authorization", format!("Bearer {token}"));
            let started = Instant::now();
            let answer = sender.send_request(request.body(Empty::new()).unwrap()).await.unwrap();
            assert_eq!(answer.status(), StatusCode::FORBIDDEN);
            answer.into_body().collect().await.unwrap();
            took.push(started.elapsed());
        }
    }
    took.map(|mut took| {
        took.sort_unstable();
        took[TIMES / 2]
    })
}

#[tokio::test]
async fn a_refusal_takes_the_same_time_for_held_and_missing_keys_at_every_node() {
    let upstream = Upstream::start().await;
    upstream.create("org/held", &[("file", b"content")]).await;
    let (cluster, _folder, token) = cluster(3, &upstream, "alice read public/*\n").await;
    cluster.nodes[0].ask(&["update", "org/held", "--wait"]).await.unwrap();
    cluster.until_held("org/held", 2).await;
    for node in &cluster.nodes {
        let stream = TcpStream::connect(("127.0.0.1", node.http)).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        let connection = tokio::spawn(connection);
        let mut apart = Vec::new();
        // Other processes may disturb a round, and not all of them. What a node does differently shows in each.
        while apart.len() < ROUNDS && !apart.last().is_some_and(|(apart, _)| *apart < ALIKE) {
            let [held, none] = medians(&mut sender, &token).await;
            apart.push((held.abs_diff(none).as_secs_f64() / held.as_secs_f64(), held));
        }
        connection.abort();
        assert!(apart.last().unwrap().0 < ALIKE, "{}: {apart:?}", node.name);
    }
}

#[tokio::test]
async fn a_node_that_others_can_reach_says_that_everybody_reads() {
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(0, QUICK, &["--files", &upstream.files_url()]).await;
    for (name, address, says) in [("n1", "0.0.0.0", true), ("n2", "127.0.0.1", false)] {
        let mut node = cluster.node(name);
        let http = format!("{address}:{}", node.http);
        node.without("--http");
        node.with("--http", &http);
        node.start();
        eventually("it joins", async || node.log().contains("joining")).await;
        assert_eq!(node.log().contains("anyone who can connect"), says, "{}", node.log());
    }
}

#[tokio::test]
async fn a_clone_of_a_public_repository_needs_no_token() {
    let upstream = Upstream::start().await;
    upstream.create("public/repo", &[("file", b"content")]).await;
    let (cluster, _folder, _) = cluster(1, &upstream, "anyone read public/*\n").await;
    let checkout = Checkout::clone(cluster.nodes[0].http, "/public/repo", &[]).await.unwrap();
    assert_eq!(checkout.read("file"), "content");
}

#[tokio::test]
async fn an_origin_decides_who_reads_and_those_go_on_while_it_is_down() {
    /// `me:canary-3f9c`.
    const SENT: &str = "Basic bWU6Y2FuYXJ5LTNmOWM=";
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("file", b"content")]).await;
    upstream.set_authorization(SENT);
    let asks_origin = |node: &mut Serve| {
        node.with("--auth", "origin");
        node.with("--auth-cache-ttl", "1s");
        node.with_variable("DATAD_ORIGIN_CREDENTIALS", "127.0.0.1 me canary-3f9c");
        node.with_variable("DATAD_LOG", "trace,tokio=info");
    };
    let cluster = Cluster::start_with(2, QUICK, &["--git", &upstream.git_template()], asks_origin).await;
    let [one, two] = [0, 1].map(|number| cluster.nodes[number].http);
    let home = tempfile::tempdir().unwrap();
    let path = "/org/repo";

    let refused = clone_from(home.path(), one, path, &[]).await.unwrap_err();
    assert!(refused.contains("could not read Username"), "{refused}");
    let helper =
        |password: &str| format!("credential.helper=!f() {{ echo username=me; echo password={password}; }}; f");
    let refused = clone_from(home.path(), one, path, &["-c", &helper("other")]).await.unwrap_err();
    assert!(refused.contains("Authentication failed"), "{refused}");
    clone_from(home.path(), one, path, &["-c", &helper("canary-3f9c")]).await.unwrap();
    clone_from(home.path(), two, path, &["-c", &format!("http.extraHeader=Authorization: {SENT}")]).await.unwrap();
    std::fs::write(home.path().join(".netrc"), "machine 127.0.0.1 login me password canary-3f9c\n").unwrap();
    clone_from(home.path(), two, path, &[]).await.unwrap();
    assert!(clone_from(home.path(), two, "/org/none", &[]).await.unwrap_err().contains("403"));
    assert_eq!(upstream.packs("org/repo"), 1);

    upstream.set_down(true);
    tokio::time::sleep(Duration::from_secs(1)).await;
    for port in [one, two] {
        clone_from(home.path(), port, "/-/stale/org/repo", &[]).await.unwrap();
        let refused = clone_from(home.path(), port, path, &["-c", "http.extraHeader=Authorization: Bearer x"]).await;
        assert!(refused.unwrap_err().contains("503"));
    }
    for node in &cluster.nodes {
        for secret in ["canary-3f9c", &SENT[6..]] {
            assert!(!node.log().contains(secret), "{} logs a credential", node.name);
            let found = Command::new("grep").args(["-rl", secret]).arg(&node.data).output().await.unwrap();
            assert_eq!(String::from_utf8_lossy(&found.stdout), "");
        }
    }
}

#[tokio::test]
async fn a_client_at_its_limit_is_told_when_to_come_again_and_others_are_served() {
    let upstream = Upstream::start().await;
    for name in ["a", "b", "c", "d"] {
        upstream.put_file(name, "content", "text/plain");
    }
    let limited = |node: &mut Serve| {
        node.with("--client-new-keys", "2");
        node.with("--client-requests", "1");
    };
    let cluster = Cluster::start_with(1, QUICK, &["--files", &upstream.files_url()], limited).await;
    let node = &cluster.nodes[0];
    for path in ["/a", "/b", "/a"] {
        assert_eq!(get(node.http, path).await.unwrap().status, 200, "{path}");
    }
    let refused = get(node.http, "/c").await.unwrap();
    assert_eq!(refused.status, 429, "{}", refused.text());
    let wait: u64 = refused.header("retry-after").parse().unwrap();
    assert!((20..=30).contains(&wait), "{wait}");
    assert_eq!(upstream.reads("c"), 0);

    upstream.let_through(1);
    let operators = |path: &str| Request::get(path).header("authorization", node.authorization());
    let waiting = tokio::spawn(send(node.http, operators("/d").body(Empty::<Bytes>::new()).unwrap()));
    eventually("the file is being fetched", async || upstream.reads("d") == 1).await;
    let joins = tokio::spawn(get(node.http, "/d"));
    eventually("both are in progress", async || {
        get(node.http, "/-/metrics").await.unwrap().text().contains("http_in_flight{kind=\"data\"} 2\n")
    })
    .await;
    assert_eq!(get(node.http, "/a").await.unwrap().status, 429);
    upstream.let_through(usize::MAX);
    assert_eq!(waiting.await.unwrap().unwrap().status, 200);
    assert_eq!(joins.await.unwrap().unwrap().status, 200, "it has joined a fetch, and caused none");
    let metrics = get(node.http, "/-/metrics").await.unwrap().text();
    for limit in ["new_keys", "requests"] {
        let held = format!("datad_http_held_total{{limit=\"{limit}\",client=\"127.0.0.1\"}} 1\n");
        assert!(metrics.contains(&held), "{held}: {metrics}");
    }
}

#[tokio::test]
async fn a_browser_shows_the_page_after_a_password_and_gives_it_to_no_other_site() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("file", b"content")]).await;
    let (cluster, _folder, token) = cluster(1, &upstream, "alice read,update,monitor *\n").await;
    let at = format!("127.0.0.1:{}", cluster.nodes[0].http);
    let mut browser = Browser::open(&format!("http://any:{token}@{at}/-/")).await;
    browser.until_shown(&["all keys are fully replicated", "● serving"]).await;
    let form = format!("<form method=post action='http://{at}/-/update/org/repo'></form>");
    upstream.put_file("hostile", format!("{form}<script>document.forms[0].submit()</script>"), "text/html");
    browser.go(&format!("{}/hostile", upstream.files_url().trim_end_matches('/'))).await;
    browser.until_shown(&["cross-site requests may not use"]).await;
    assert_eq!(upstream.advertised("org/repo"), 0);
}
