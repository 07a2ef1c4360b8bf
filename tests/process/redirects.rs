//! An origin may redirect within its host. It cannot redirect a node, or the node's credentials,
//! anywhere else; and a key cannot lead a node into a private network.

use super::harness::{Checkout, Cluster, QUICK, Tls, Upstream, get};

/// `me:secret`
const SENT: &str = "Basic bWU6c2VjcmV0";
const ADVERTISEMENT: &str = "info/refs?service=git-upload-pack";

async fn start(provider: &[&str], more: &str) -> Cluster {
    Cluster::start_with(1, &format!("{QUICK}{more}"), provider, |node| {
        node.with_variable("DATAD_ORIGIN_CREDENTIALS", "127.0.0.1 me secret");
    })
    .await
}

#[tokio::test]
async fn a_renamed_repository_is_found_at_its_new_path_with_the_password_of_its_host() {
    let upstream = Upstream::start().await;
    upstream.create("org/new", &[("file", b"content")]).await;
    upstream.set_authorization(SENT);
    // In two steps, one of which has the host.
    upstream.redirect("/git/org/old.git/info/refs", &format!("/git/org/older.git/{ADVERTISEMENT}"));
    upstream.redirect("/git/org/older.git/info/refs", &format!("{}/git/org/new.git/{ADVERTISEMENT}", upstream.url()));
    let cluster = start(&["--git", &upstream.git_template()], "").await;
    let clone = Checkout::clone(cluster.nodes[0].http, "/org/old", &[]).await.unwrap();
    assert_eq!(clone.read("file"), "content");
    upstream.commit("org/new", &[("file", b"changed")]).await;
    let clone = Checkout::clone(cluster.nodes[0].http, "/org/old", &[]).await.unwrap();
    assert_eq!(clone.read("file"), "changed");
}

#[tokio::test]
async fn git_follows_no_redirect_to_another_host_or_port() {
    let (upstream, other) = (Upstream::start().await, Upstream::start().await);
    other.create("org/repo", &[("file", b"of another host")]).await;
    let there = format!("{}/git/org/repo.git", other.url());
    upstream.redirect("/git/org/repo.git/info/refs", &format!("{there}/{ADVERTISEMENT}"));
    upstream.redirect("/git/org/loop.git/info/refs", &format!("/git/org/loop.git/{ADVERTISEMENT}"));
    upstream.redirect("/git/org/strange.git/info/refs", "/files/page");
    let cluster = start(&["--git", &upstream.git_template()], "").await;
    for key in ["org/repo", "org/loop", "org/strange"] {
        let answer = get(cluster.nodes[0].http, &format!("/{key}/{ADVERTISEMENT}")).await.unwrap();
        assert_eq!(answer.status, 502, "{key}: {}", answer.text());
        assert!(answer.text().contains("the origin redirects"), "{key}: {}", answer.text());
    }
    assert_eq!(other.requests(), 0);
    assert!(upstream.authorized() > 0);
}

#[tokio::test]
async fn a_file_is_fetched_from_where_its_host_redirects() {
    let upstream = Upstream::start().await;
    upstream.set_authorization(SENT);
    upstream.put_file("new", "content", "text/plain");
    upstream.redirect("/files/old", "/files/new");
    let cluster = start(&["--files", &upstream.files_url()], "").await;
    let answer = get(cluster.nodes[0].http, "/old").await.unwrap();
    assert_eq!((answer.status.as_u16(), answer.text().as_str()), (200, "content"));
}

#[tokio::test]
async fn a_redirect_of_a_file_into_a_private_network_is_followed_only_if_that_is_allowed() {
    let (upstream, other) = (Upstream::start().await, Upstream::start().await);
    other.put_file("secret", "internal", "text/plain");
    let port = other.url().rsplit_once(':').unwrap().1.to_owned();
    upstream.redirect("/files/address", &format!("{}/files/secret", other.url()));
    upstream.redirect("/files/name", &format!("http://localhost:{port}/files/secret"));
    let cluster = start(&["--files", &upstream.files_url()], "").await;
    for path in ["/address", "/name"] {
        let answer = get(cluster.nodes[0].http, path).await.unwrap();
        assert_eq!(answer.status, 502, "{path}: {}", answer.text());
    }
    assert_eq!(other.requests(), 0);

    let cluster = start(&["--files", &upstream.files_url()], "private_origins = true\n").await;
    for path in ["/address", "/name"] {
        assert_eq!(get(cluster.nodes[0].http, path).await.unwrap().text(), "internal", "{path}");
    }
    assert!(other.requests() > 0 && upstream.authorized() > 0);
    assert_eq!(other.authorized(), 0, "credentials for one host are not sent to another");
}

/// A node that trusts the authority of `tls`, and has a password for it.
async fn start_trusting(tls: &Tls, provider: &[&str]) -> Cluster {
    Cluster::start_with(1, QUICK, provider, |node| {
        node.with_variable("DATAD_ORIGIN_CREDENTIALS", "127.0.0.1 me secret");
        for variable in ["SSL_CERT_FILE", "GIT_SSL_CAINFO"] {
            node.with_variable(variable, tls.authority().to_str().unwrap());
        }
    })
    .await
}

#[tokio::test]
async fn a_repository_over_https_is_never_had_over_http() {
    let upstream = Upstream::start().await;
    let tls = Tls::before(&upstream).await;
    upstream.create("org/new", &[("file", b"content")]).await;
    upstream.set_authorization(SENT);
    let moved = |from: &str, to: String| upstream.redirect(&format!("/git/org/{from}.git/info/refs"), &to);
    moved("open", format!("{}/git/org/new.git/{ADVERTISEMENT}", tls.http()));
    moved("secret", format!("{}/git/org/new.git/{ADVERTISEMENT}", tls.https()));
    let cluster = start_trusting(&tls, &["--git", &format!("{}/git/{{key}}.git", tls.https())]).await;
    let clone = Checkout::clone(cluster.nodes[0].http, "/org/secret", &[]).await.unwrap();
    assert_eq!(clone.read("file"), "content", "within HTTPS, a redirect is followed");
    let answer = get(cluster.nodes[0].http, &format!("/org/open/{ADVERTISEMENT}")).await.unwrap();
    assert_eq!(answer.status, 502, "{}", answer.text());
    assert!(answer.text().contains("the origin redirects"), "{}", answer.text());
    assert_eq!(tls.unencrypted(), 0, "nothing is sent for all to read");
}

#[tokio::test]
async fn a_file_over_https_is_never_had_over_http() {
    let upstream = Upstream::start().await;
    let tls = Tls::before(&upstream).await;
    upstream.put_file("new", "content", "text/plain");
    upstream.set_authorization(SENT);
    upstream.redirect("/files/open", &format!("{}/files/new", tls.http()));
    upstream.redirect("/files/secret", &format!("{}/files/new", tls.https()));
    let cluster = start_trusting(&tls, &["--files", &format!("{}/files", tls.https())]).await;
    let answer = get(cluster.nodes[0].http, "/secret").await.unwrap();
    assert_eq!((answer.status.as_u16(), answer.text().as_str()), (200, "content"));
    let answer = get(cluster.nodes[0].http, "/open").await.unwrap();
    assert_eq!(answer.status, 502, "{}", answer.text());
    assert_eq!(tls.unencrypted(), 0, "nothing is sent for all to read");
}

#[tokio::test]
async fn a_key_with_a_host_in_a_private_network_is_refused_and_reveals_nothing_about_it() {
    let machine = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    let closed = start(&["--git", "http://{key}.git"], "").await;
    for host in ["127.0.0.1", "10.0.0.1", "169.254.169.254", "100.64.0.1", "localhost", "localhost.", "x.localhost"] {
        let answer = get(closed.nodes[0].http, &format!("/{host}/org/repo/{ADVERTISEMENT}")).await.unwrap();
        assert_eq!(answer.status, 400, "{host}: {}", answer.text());
    }
    let open = start(&["--git", "http://{key}.git"], "private_origins = true\n").await;
    let path = format!("/{machine}/org/repo/{ADVERTISEMENT}");
    // Most machines resolve their own name, to an address of their own.
    let resolves = tokio::net::lookup_host((machine.as_str(), 80)).await.is_ok();
    let answers = [get(closed.nodes[0].http, &path).await.unwrap(), get(open.nodes[0].http, &path).await.unwrap()];
    let statuses = answers.each_ref().map(|answer| answer.status.as_u16());
    assert_eq!(statuses, if resolves { [403, 502] } else { [502, 502] }, "{answers:?}");
    for answer in &answers {
        for word in ["refused", "connect to", "127.0.", "unable to access"] {
            assert!(!answer.text().contains(word), "{word}: {}", answer.text());
        }
    }
    assert!(open.nodes[0].log().contains("refused"), "the operator sees the reason");
}
