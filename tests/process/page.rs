//! The page at `/-/`, and files that try to abuse it, in a real browser.

use rustix::process::Signal;
use tokio::process::Command;

use super::harness::{Browser, Cluster, Nginx, QUICK, Serve, Upstream, command, get};

#[tokio::test]
async fn a_browser_shows_the_members_and_where_a_key_is() {
    let upstream = Upstream::start().await;
    upstream.put_file("data/a&b.txt", "content", "text/plain");
    let cluster = Cluster::start(3, QUICK, &["--files", &upstream.files_url()]).await;
    get(cluster.nodes[0].http, "/data/a&b.txt").await.unwrap();
    cluster.until_held("data/a&b.txt", 2).await;
    let mut browser = Browser::open(&format!("http://127.0.0.1:{}/-/#data/a%26b.txt", cluster.nodes[0].http)).await;
    let state = ["all keys are fully replicated", "● serving", "n3", "● ready", "of 2 replicas", "a&amp;b.txt"];
    browser.until_shown(&state).await;
    browser.until_shown(&["Key history", "was fetched from its origin, for a client", "serves"]).await;

    cluster.nodes[1].ask(&["pin", "data/*", "--replicas", "3"]).await.unwrap();
    browser.run("document.getElementById('pins').open = true").await;
    browser.until_shown(&["Pinned replicas", "data/*", "of 3 replicas"]).await;
    browser.run("location.hash = ''").await;
    browser.until_shown(&[">key</text>"]).await;
}

#[tokio::test]
async fn a_hostile_file_among_the_data_runs_no_script() {
    let hostile = "<title>calm</title><script>document.title = 'it ' + 'ran'</script>";
    let upstream = Upstream::start().await;
    upstream.put_file("evil.html", hostile, "text/html");
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let at_its_origin = format!("{}/evil.html", upstream.files_url().trim_end_matches('/'));
    Browser::open(&at_its_origin).await.until_shown(&["it ran"]).await;
    let mut here = Browser::open(&format!("http://127.0.0.1:{}/evil.html", cluster.nodes[0].http)).await;
    // The script stands before the end of the page, so it would have run by then.
    let page = here.until_shown(&["calm", "</html>"]).await;
    assert!(!page.contains("it ran"), "{page}");
}

#[tokio::test]
async fn zones_are_shown_with_a_warning_until_all_members_have_one() {
    let upstream = Upstream::start().await;
    let cluster = Cluster::start_with(2, QUICK, &["--files", &upstream.files_url()], |node| {
        // A pod without a zone label gets an empty variable.
        node.with_variable("DATAD_ZONE", if node.name == "n1" { "west" } else { "" });
    })
    .await;
    let members = cluster.nodes[1].ask(&["members"]).await.unwrap();
    let lines: Vec<&str> = members.lines().collect();
    assert!(lines[0].ends_with("ZONE") && lines[1].ends_with("west"), "{members}");
    let warning = lines[3];
    assert!(warning.contains("n2") && warning.contains("zone"), "{members}");
    assert!(cluster.nodes[1].ask(&["doctor"]).await.unwrap_err().contains("1 problem found"));
    let mut browser = Browser::open(&format!("http://127.0.0.1:{}/-/", cluster.nodes[1].http)).await;
    browser.until_shown(&["<td>west</td>", warning, "zone west</option>"]).await;
    browser.run("without.value = 'without_zone=west'; plan.requestSubmit()").await;
    browser.until_shown(&["Without zone west, 0 copies"]).await;
}

async fn locate(browser: &mut Browser, text: &str) {
    browser.run(&format!("key.value = {text:?}; document.getElementById('find').requestSubmit()")).await;
}

#[tokio::test]
async fn the_page_finds_what_the_commands_find_and_says_when_a_list_is_cut() {
    let upstream = Upstream::start().await;
    let settings = QUICK.replace("repair_delay = \"3s\"", "repair_delay = \"1h\"") + "replicas = 1\n";
    let mut cluster = Cluster::start(2, &settings, &["--files", &upstream.files_url()]).await;
    let port = cluster.nodes[0].http;
    for name in (0..210).map(|number| format!("many/{number}")).chain(["f1.txt", "f2.txt", "q"].map(str::to_owned)) {
        upstream.put_file(&name, "content", "text/plain");
        let query = if name == "q" { "?a=1" } else { "" };
        assert_eq!(get(port, &format!("/{name}{query}")).await.unwrap().status, 200);
    }
    cluster.until_stored().await;
    let mut browser = Browser::open(&format!("http://127.0.0.1:{port}/-/")).await;
    browser.until_text("members", "n2").await;
    for (text, answer, details) in [
        ("/f1.txt", "f1.txt is on 1 node", "ready"),
        ("f*", "2 keys match f*", "f2.txt"),
        (&format!("http://127.0.0.1:{port}/f2.txt?x=1"), "f2.txt is on 1 node", "ready"),
        ("many/", "These keys start with many/", "The first 200 only"),
        ("q?a=1", "q", "q?"),
        ("many/*", "210 keys match", "The first 200 of 210"),
        ("q?*", "q", "q?"),
    ] {
        locate(&mut browser, text).await;
        browser.until_text("answer", answer).await;
        browser.until_text("explained", details).await;
        browser.until_in_view("#answer").await;
    }

    let warning = "the only copies of";
    assert!(cluster.nodes[0].ask(&["plan", "--without", "n2"]).await.unwrap().contains(warning));
    let of_all = cluster.nodes[0].ask(&["plan", "--without", "n1", "--without", "n2"]).await.unwrap();
    assert!(of_all.contains("no member would remain"), "{of_all}");
    browser.run("without.value = 'without=n2'; plan.requestSubmit()").await;
    browser.until_text("planned", warning).await;
    browser.until_in_view("#forecast").await;

    cluster.nodes[0].ask(&["deny", "f2.*", "--reason", "100%25 bad"]).await.unwrap();
    locate(&mut browser, "f2.txt").await;
    browser.until_text("explained", "is denied by the operator of this cache: 100%25 bad").await;
    assert!(cluster.nodes[0].ask(&["locate", "f2.txt"]).await.unwrap().contains("is denied"));

    let keys = cluster.nodes[0].ask(&["locate", "many/*"]).await.unwrap();
    let row_of_n2 = keys.lines().find(|line| line.starts_with("many/") && line.contains(" n2 ")).unwrap();
    let lost = row_of_n2.split(' ').next().unwrap();
    locate(&mut browser, "../status").await;
    browser.until_text("answer", "a . or .. component").await;
    cluster.nodes[1].kill9();
    browser.until_text("health", "n2 is dead").await;
    browser.until_text("forecast", "The members have changed").await;
    browser.until("without.value == 'without=n2'").await;
    locate(&mut browser, lost).await;
    browser.until_text("explained", "n2 has a copy, but is down").await;
    let of_live = cluster.nodes[0].ask(&["plan", "--without", "n1"]).await.unwrap();
    assert!(of_live.contains("are on n1;") && of_live.contains("n2 is down"), "{of_live}");
    assert!(cluster.nodes[0].ask(&["plan", "--without", "n2"]).await.unwrap().contains("are on n2;"));
}

#[tokio::test]
async fn behind_nginx_the_page_follows_crashes_and_keeps_the_selection() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", vec![0; 300], "text/plain");
    let mut cluster = Cluster::start(2, QUICK, &["--files", &upstream.files_url()]).await;
    get(cluster.nodes[0].http, "/a").await.unwrap();
    cluster.until_held("a", 2).await;
    let nginx = Nginx::before(&format!("127.0.0.1:{}", cluster.nodes[0].http)).await;
    cluster.nodes[1].kill9();
    let mut browser = Browser::open(&format!("http://127.0.0.1:{}/-/", nginx.port)).await;
    browser.until_text("unmeasured", "Not included: n2").await;
    browser.until_text("space", "300 B").await;
    cluster.nodes[1].restart().await;
    browser.until_text("space", "600 B").await;

    cluster.nodes[0].ask(&["pin", "a"]).await.unwrap();
    browser.until("document.querySelector('#events a')").await;
    browser
        .run("kept = document.querySelector('#events a'); kept.focus(); getSelection().selectAllChildren(kept)")
        .await;
    cluster.nodes[0].kill9();
    browser.until_text("health", "this node is unreachable (a proxy has answered 502)").await;
    browser.until_text("following", "interrupted").await;
    cluster.nodes[0].restart().await;
    cluster.nodes[0].ask(&["pin", "after-the-restart/*"]).await.unwrap();
    browser.until_text("events", "after-the-restart").await;
    browser.until("!following.innerText && document.activeElement == kept && getSelection().toString() == 'a'").await;

    browser.run("document.cookie = 'nginx=login'").await;
    browser.until_text("health", "a proxy has redirected the request").await;
    browser.run("document.cookie = 'nginx=open'").await;
    cluster.nodes[0].signal(Signal::STOP);
    browser.until_text("health", "this node is unreachable (no response)").await;
}

#[tokio::test]
async fn a_reader_gets_the_settings_of_setup_and_a_revoked_right_is_named() {
    let upstream = Upstream::start().await;
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let made = Command::new(command()).args(["token", "alice", "--out", &path("token")]).output().await.unwrap();
    std::fs::write(path("tokens"), made.stdout).unwrap();
    std::fs::write(path("rules"), "alice read *\n").unwrap();
    let ruled = |node: &mut Serve| {
        node.with("--auth", "tokens");
        node.with("--rules", &path("rules"));
        node.with("--tokens", &path("tokens"));
        node.with("--public-url", "https://cache.example");
    };
    let mirrors = format!("internal:cargo={0},cargo={0}", upstream.files_url());
    let cluster = Cluster::start_with(1, QUICK, &["--mirror", &mirrors], ruled).await;
    let setup = cluster.nodes[0].ask(&["setup", "--admin-token-file", &path("token")]).await.unwrap();
    let settings: toml::Table = toml::from_str(&setup).unwrap();
    assert_eq!(settings["registries"]["datad"]["index"].as_str(), Some("sparse+https://cache.example/cargo/"));
    assert_eq!(
        settings["registries"]["datad-internal"]["index"].as_str(),
        Some("sparse+https://cache.example/internal/")
    );

    let token = std::fs::read_to_string(path("token")).unwrap();
    let mut browser =
        Browser::open(&format!("http://alice:{}@127.0.0.1:{}/-/", token.trim(), cluster.nodes[0].http)).await;
    for recipe in setup.trim().split("\n\n") {
        browser.until_text("settings", recipe).await;
    }
    let text = browser.text().await;
    assert!(!text.contains("denied") && !text.contains("Members"), "{text}");

    std::fs::write(path("rules"), "alice read,monitor *\n").unwrap();
    browser.until_text("members", "serving").await;
    std::fs::write(path("rules"), "alice read *\n").unwrap();
    browser.until_text("health", "permission denied for alice").await;
    std::fs::write(path("tokens"), "").unwrap();
    browser.until_text("health", "token").await;
}
