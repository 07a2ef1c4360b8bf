//! Proxies and certificates apply alike to git and to the node's own client. The proxies are tinyproxy and microsocks.

use std::{fs, process::Stdio};

use http::Request;
use http_body_util::Empty;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::NamedTempFile;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use super::{
    harness::{Checkout, Cluster, Tls, Upstream, eventually, get, port, send},
    mock::{Mock, response},
};

const REFS: &str = "info/refs?service=git-upload-pack";

struct Proxy {
    address: String,
    log: NamedTempFile,
    process: Child,
}

impl Proxy {
    async fn http() -> Self {
        Self::http_at(port(), "BasicAuth me canary").await
    }

    async fn http_at(port: u16, rule: &str) -> Self {
        let config = NamedTempFile::new().unwrap();
        fs::write(&config, format!("Listen 127.0.0.1\nPort {port}\nLogLevel Connect\n{rule}\n")).unwrap();
        Self::start(port, Command::new("tinyproxy").args(["-d", "-c"]).arg(config.path())).await
    }

    async fn socks() -> Self {
        let port = port();
        Self::start(
            port,
            Command::new("microsocks").args(["-i", "127.0.0.1", "-u", "me", "-P", "canary", "-p", &port.to_string()]),
        )
        .await
    }

    async fn start(port: u16, command: &mut Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        let output = || Stdio::from(log.as_file().try_clone().unwrap());
        let process = command.stdout(output()).stderr(output()).kill_on_drop(true).spawn().unwrap();
        let address = format!("127.0.0.1:{port}");
        eventually("the proxy listens", || async { TcpStream::connect(&address).await.is_ok() }).await;
        Self { address, log, process }
    }

    /// Counts the mentions of an origin in its log.
    fn uses(&self, origin: &str) -> usize {
        fs::read_to_string(&self.log).unwrap().matches(origin.rsplit('/').next().unwrap()).count()
    }
}

/// Starts a node. `variables` are `NAME=VALUE`, separated by spaces.
async fn node(options: &[&str], variables: &str) -> Cluster {
    Cluster::start_with(1, "", options, |node| {
        for name in ["no_proxy", "http_proxy", "https_proxy", "all_proxy"] {
            node.with_variable(name, "");
            node.with_variable(&name.to_uppercase(), "");
        }
        for (name, value) in variables.split(' ').filter_map(|pair| pair.split_once('=')) {
            node.with_variable(name, value);
        }
    })
    .await
}

async fn node_for(origin: &str, variables: &str) -> Cluster {
    let git = format!("--git={origin}/git/{{key}}.git");
    let mirrors = format!("--mirror=files={origin}/files,bucket:files=s3://files");
    let bucket = format!("AWS_ENDPOINT={origin} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b");
    node(&[&git, &mirrors], &format!("{variables} {bucket}")).await
}

async fn upstream() -> Upstream {
    let upstream = Upstream::start().await;
    upstream.create("repo", &[("file", b"")]).await;
    upstream
}

async fn assert_clones_are_current(upstream: &Upstream, cluster: &Cluster, case: &str) {
    for text in ["one", "two"] {
        upstream.commit("repo", &[("file", text.as_bytes())]).await;
        let clone = Checkout::clone(cluster.nodes[0].http, "/repo", &[]).await;
        assert_eq!(clone.map(|clone| clone.read("file")), Ok(text.to_owned()), "{case}");
    }
}

async fn assert_files_are_current(upstream: &Upstream, cluster: &Cluster, case: &str) {
    for text in ["one", "second"] {
        upstream.put_file("file", text, "text/plain");
        for path in ["/files/file", "/bucket/file"] {
            let reload = Request::get(path).header("cache-control", "no-cache").body(Empty::new()).unwrap();
            assert_eq!(send(cluster.nodes[0].http, reload).await.unwrap().text(), text, "{path} {case}");
        }
        cluster.until_stored().await;
    }
}

#[tokio::test]
async fn each_proxy_setting_applies_to_clones_checks_and_mirrors() {
    let upstream = upstream().await;
    // The node's own client lists the references, and git fetches.
    upstream.set_only_protocol_0();
    let tls = Tls::before(&upstream).await;
    let (web, socks) = tokio::join!(Proxy::http(), Proxy::socks());
    let encrypted = Tls::self_signed(web.address.parse().unwrap(), true).await;
    let trusted = NamedTempFile::new().unwrap();
    fs::write(&trusted, [&tls, &encrypted].map(|it| fs::read(it.authority()).unwrap()).concat()).unwrap();
    for (origin, case) in [
        (tls.http(), "http_proxy=http://WEB"),
        (tls.http(), "HTTP_PROXY=WEB"),
        (tls.https(), "https_proxy=WEB HTTPS_PROXY=CLOSED"),
        (tls.https(), "HTTPS_PROXY=https://ENCRYPTED no_proxy=other.example"),
        (tls.https(), "all_proxy=socks5h://SOCKS"),
        (tls.http(), "ALL_PROXY=socks5://SOCKS"),
        (tls.https(), "https_proxy=CLOSED no_proxy=*"),
        (tls.http(), "http_proxy=CLOSED NO_PROXY=a,127.0.0.0/8"),
    ] {
        let mut variables = case.replace("CLOSED", &format!("127.0.0.1:{}", port()));
        for (name, address) in
            [("WEB", &*web.address), ("SOCKS", &socks.address), ("ENCRYPTED", &encrypted.https()[8..])]
        {
            variables = variables.replace(name, &format!("me:canary@{address}"));
        }
        let cluster = node_for(&origin, &format!("{variables} DATAD_ORIGIN_CA={}", trusted.path().display())).await;
        let uses = || web.uses(&origin) + socks.uses(&origin);
        let before = uses();
        assert_files_are_current(&upstream, &cluster, case).await;
        let between = uses();
        assert_clones_are_current(&upstream, &cluster, case).await;
        // Each of two fetches connects, and so do the checks.
        assert_eq!([between >= before + 2, uses() >= between + 3], [variables.contains("canary"); 2], "{case}");
        assert!(!cluster.nodes[0].log().contains("canary"), "{case}");
    }
}

#[tokio::test]
async fn the_refusal_of_a_proxy_is_an_outage() {
    let upstream = upstream().await;
    let tls = Tls::before(&upstream).await;
    let port = port();
    let mut proxy = Proxy::http_at(port, "").await;
    let cluster = node_for(&tls.http(), &format!("http_proxy=me:canary@{}", proxy.address)).await;
    assert_files_are_current(&upstream, &cluster, "allowed").await;
    assert_clones_are_current(&upstream, &cluster, "allowed").await;
    for rule in ["Deny 127.0.0.1", "BasicAuth me other"] {
        proxy.process.kill().await.unwrap();
        proxy = Proxy::http_at(port, rule).await;
        for path in ["/files/file".to_owned(), "/bucket/file".to_owned(), format!("/-/stale/repo/{REFS}")] {
            let reload = Request::get(&path).header("cache-control", "no-cache").body(Empty::new()).unwrap();
            let answer = send(cluster.nodes[0].http, reload).await.unwrap();
            assert_eq!(answer.status, 200, "{rule} {path}");
            assert_eq!(answer.headers["x-datad-validation"], "unavailable", "{rule} {path}");
        }
    }
}

#[tokio::test]
async fn each_certificate_setting_applies_to_clones_checks_and_mirrors() {
    let upstream = upstream().await;
    let signed = Tls::before(&upstream).await;
    let own = Tls::self_signed(upstream.address(), true).await;
    let common_name = Tls::self_signed(upstream.address(), false).await;
    for (tls, host, case) in [
        (&own, "127.0.0.1", "DATAD_ORIGIN_CA=PEM GIT_SSL_CAINFO=OTHER"),
        (&common_name, "localhost", "DATAD_ORIGIN_CA=PEM"),
        (&own, "127.0.0.1", "DATAD_ORIGIN_CA=OTHER GIT_SSL_CAINFO=PEM"),
        (&own, "127.0.0.1", "GIT_SSL_CAPATH=FOLDER"),
        (&signed, "127.0.0.1", "GIT_SSL_CAINFO=PEM"),
    ] {
        let folder = tls.authority().parent().unwrap().to_owned();
        assert!(Command::new("openssl").arg("rehash").arg(&folder).status().await.unwrap().success());
        let paths = [("=PEM", tls.authority()), ("=OTHER", signed.authority()), ("=FOLDER", folder)];
        let variables =
            paths.iter().fold(case.to_owned(), |all, (name, path)| all.replace(name, &format!("={}", path.display())));
        let cluster = node_for(&tls.https().replace("127.0.0.1", host), &variables).await;
        assert_clones_are_current(&upstream, &cluster, case).await;
        assert_files_are_current(&upstream, &cluster, case).await;
    }
    let variables =
        format!("SSL_CERT_FILE={} GIT_SSL_CAINFO={}", own.authority().display(), signed.authority().display());
    assert_files_are_current(&upstream, &node_for(&own.https(), &variables).await, "git's variable only adds trust")
        .await;
}

#[tokio::test]
async fn git_lists_the_references_if_only_git_accepts_the_certificate() {
    let upstream = upstream().await;
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let mut own = CertificateParams::default();
    own.distinguished_name.push(DnType::CommonName, "localhost");
    let own = own.signed_by(&key, &Issuer::from_params(&ca, &ca_key)).unwrap();
    let tls = Tls::with_certificate(upstream.address(), &own, &key, &ca.self_signed(&ca_key).unwrap()).await;
    let origin = tls.https().replace("127.0.0.1", "localhost");
    let cluster = node_for(&origin, &format!("DATAD_ORIGIN_CA={}", tls.authority().display())).await;
    assert_eq!(get(cluster.nodes[0].http, "/files/file").await.unwrap().status, 502);
    assert_clones_are_current(&upstream, &cluster, "no alternative name").await;
}

/// A name that fails to resolve without a query, because its label is too long.
fn unresolvable() -> String {
    format!("{}.corp", "a".repeat(64))
}

#[tokio::test]
async fn an_invalid_proxy_variable_fails_requests_instead_of_bypassing_the_proxy() {
    let origin = Mock::start(None, |_| None).await;
    let cluster = node_for(&origin.url, "http_proxy=ftp://proxy.example").await;
    for path in ["/files/file", "/bucket/file"] {
        let response = get(cluster.nodes[0].http, path).await.unwrap();
        assert_eq!(response.status, 502, "{path}");
        assert!(response.text().contains("not an HTTP or SOCKS URL"), "{path}: {}", response.text());
    }
    assert_eq!(origin.count(|_| true), 0);
}

#[tokio::test]
async fn the_log_and_doctor_name_why_an_origin_fails() {
    let upstream = upstream().await;
    let tls = Tls::before(&upstream).await;
    let any_host = "--git=https://{key}.git";
    let closed = format!("https_proxy=me:canary@127.0.0.1:{}", port());
    for (source, variables, folder, cause) in [
        (format!("--files={}", tls.https()), String::new(), "a", "certificate"),
        (format!("--files={}", tls.https()), closed.clone(), "a", "through the proxy 127"),
        (format!("--files=http://{}", unresolvable()), String::new(), "a", "DNS: "),
        (any_host.to_owned(), closed, "git.example", "the proxy fails"),
        (any_host.to_owned(), format!("https_proxy={}", tls.http()), "git.example", "certificate is not accepted"),
    ] {
        let cluster = node(&[&source], &variables).await;
        let node = &cluster.nodes[0];
        for name in ["one", "two"] {
            let response = get(node.http, &format!("/{folder}/{name}/{REFS}")).await.unwrap();
            assert_eq!(response.status, 502);
            assert_eq!(response.text().contains(cause), source != any_host, "{}", response.text());
        }
        let is_logged = |line: &str| line.contains("keeps failing") && line.contains(cause);
        eventually(cause, || async { node.log().lines().any(is_logged) && node.doctor().await.contains(cause) }).await;
        assert!(!node.log().contains("canary"));
    }
}

#[tokio::test]
async fn a_host_in_a_key_is_either_checked_or_sent_to_the_proxy() {
    // It is no smart server, so git has to list the references.
    let is_node = |agent: &str| agent.contains("datad");
    let proxy = Mock::start(None, move |request| is_node(request.header("user-agent")).then(|| response(200, &[], "")));
    let proxy = proxy.await;
    let cluster = node(&["--git=http://{key}.git"], &format!("HTTP_PROXY={} no_proxy=.corp", proxy.url)).await;
    let node = &cluster.nodes[0];
    let host = unresolvable() + ".";
    assert_eq!(get(node.http, &format!("/{host}/repo/{REFS}")).await.unwrap().status, 502);
    eventually("the node has checked it", || async { node.log().contains(&format!("cannot resolve {host}")) }).await;
    assert_eq!(proxy.count(|_| true), 0);
    assert_eq!(get(node.http, &format!("/{host}example/repo/{REFS}")).await.unwrap().status, 404);
    assert!(proxy.count(|request| !is_node(request.header("user-agent"))) > 0);
}
