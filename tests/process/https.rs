//! Clients over https: real curl and git, a new certificate, and clients that have to show one.

use std::{fs, path::Path};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::process::Command;

use super::harness::{Cluster, QUICK, Serve, Upstream, eventually, get};

/// An authority, and what it signs in a folder.
struct Authority {
    folder: tempfile::TempDir,
    params: CertificateParams,
    key: KeyPair,
}

impl Authority {
    fn new() -> Self {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self { folder, params, key }
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Writes a certificate for this machine, with this serial number, and its key.
    fn sign(&self, serial: u64) {
        self.sign_for("127.0.0.1", serial);
    }

    fn sign_for(&self, host: &str, serial: u64) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.serial_number = Some(serial.into());
        // With the name of its issuer it would seem to be signed by itself.
        params.distinguished_name.push(DnType::CommonName, "node");
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.params, &self.key)).unwrap();
        write_private(Path::new(&self.path("key.pem")), &key.serialize_pem());
        fs::write(self.path("cert.pem"), certificate.pem()).unwrap();
    }
}

fn write_private(path: &Path, text: &str) {
    use std::os::unix::fs::PermissionsExt;
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// A node with files, these certificates and options, and what it needs.
async fn serve(authority: &Authority, further: &[(&str, String)]) -> (Serve, Cluster, tempfile::TempDir) {
    let files = tempfile::tempdir().unwrap();
    fs::write(files.path().join("k"), "value").unwrap();
    let (node, cluster) = serve_of(authority, &["--files", files.path().to_str().unwrap()], further).await;
    (node, cluster, files)
}

/// A node with this provider, these certificates and options, and its folder.
async fn serve_of(authority: &Authority, provider: &[&str], further: &[(&str, String)]) -> (Serve, Cluster) {
    let cluster = Cluster::start(0, QUICK, provider).await;
    let mut node = cluster.node("n1");
    node.with("--http-tls-cert", &authority.path("cert.pem"));
    node.with("--http-tls-key", &authority.path("key.pem"));
    further.iter().for_each(|(option, value)| node.with(option, value));
    node.start();
    let ready = format!("ready n1 https://127.0.0.1:{} ", node.http);
    eventually("the node serves over https", async || node.output().contains(&ready)).await;
    (node, cluster)
}

async fn curl(authority: &Authority, arguments: &[&str]) -> Result<String, String> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--max-time", "10", "--cacert", &authority.path("ca.pem")]).args(arguments);
    let output = curl.output().await.unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[tokio::test]
async fn clients_are_served_over_https_and_sent_there_from_http() {
    let authority = Authority::new();
    authority.sign(1);
    let (node, _cluster, _files) = serve(&authority, &[]).await;
    let port = node.http;
    let url = format!("https://127.0.0.1:{port}/k");
    assert_eq!(curl(&authority, &["--write-out", " %{http_version}", &url]).await.unwrap(), "value 2");
    assert_eq!(curl(&authority, &["--http1.1", &url]).await.unwrap(), "value");
    let plain = format!("http://127.0.0.1:{port}/k?a=1");
    let moved = curl(&authority, &["--write-out", "%{http_code} %{redirect_url}", &plain]).await.unwrap();
    assert_eq!(moved, format!("308 {url}?a=1"));
    assert_eq!(curl(&authority, &["--location", &plain]).await.unwrap(), "value");
    let members = Command::new(env!("CARGO_BIN_EXE_datad-gossip"))
        .args(["members", "--at", &format!("https://127.0.0.1:{port}")])
        .env("SSL_CERT_FILE", authority.path("ca.pem"))
        .output();
    let members = members.await.unwrap();
    assert!(String::from_utf8_lossy(&members.stdout).contains("n1"), "{members:?}");

    let shown = async || curl(&authority, &["--write-out", "%{certs}", &url]).await.unwrap();
    assert!(shown().await.contains("Serial Number:01"), "{}", shown().await);
    authority.sign(2);
    eventually("clients get the new certificate", async || shown().await.contains("Serial Number:02")).await;
    fs::write(authority.path("cert.pem"), "damaged").unwrap();
    eventually("the node says what is wrong", async || node.log().contains("cannot be used")).await;
    assert!(shown().await.contains("Serial Number:02"));
}

#[tokio::test]
async fn record_reaches_a_member_whose_certificate_has_only_the_name_of_the_cluster() {
    let authority = Authority::new();
    authority.sign_for("localhost", 1);
    let (node, _cluster, _files) = serve(&authority, &[]).await;
    let (at, file) = (format!("https://localhost:{}", node.http), authority.path("day.jsonl"));
    let _record = Command::new(env!("CARGO_BIN_EXE_datad-gossip"))
        .args(["record", &file, "--at", &at, "--admin-token-file"])
        .arg(node.data.join("admin.token"))
        .env("SSL_CERT_FILE", authority.path("ca.pem"))
        .stderr(fs::File::create(authority.path("stderr")).unwrap())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    eventually("a request is recorded", async || {
        curl(&authority, &[&format!("{at}/k")]).await.unwrap();
        fs::read_to_string(&file).is_ok_and(|text| text.contains(r#""answered""#))
    })
    .await;
    let stderr = fs::read_to_string(authority.path("stderr")).unwrap();
    assert!(!stderr.contains("certificate"), "{stderr}");
}

/// Connects, stops the node, waits until its port is closed, and only then starts the handshake.
const LATE_CLIENT: &str = r#"
import os, signal, socket, ssl, sys, time
port, pid, ca = sys.argv[1:]
tls, address = ssl.create_default_context(cafile=ca), ("127.0.0.1", int(port))
tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
before_handshake = socket.create_connection(address)
before_request = tls.wrap_socket(socket.create_connection(address), server_hostname=address[0])
os.kill(int(pid), signal.SIGTERM)
while socket.socket().connect_ex(address) == 0:
    time.sleep(0.01)
clients = [before_request, tls.wrap_socket(before_handshake, server_hostname=address[0])]
for client in clients:
    client.sendall(b"GET /k HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n")
print(*(client.recv(12).decode() for client in clients))
"#;

#[tokio::test]
async fn connections_that_began_before_a_shutdown_get_a_response() {
    let authority = Authority::new();
    authority.sign(1);
    let (node, _cluster, _files) = serve(&authority, &[]).await;
    curl(&authority, &[&format!("https://127.0.0.1:{}/k", node.http)]).await.unwrap();
    let arguments = [node.http.to_string(), node.pid().to_string(), authority.path("ca.pem")];
    let output = Command::new("python3").args(["-c", LATE_CLIENT]).args(arguments).output().await.unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "HTTP/1.1 200 HTTP/1.1 200\n", "{output:?}");
}

#[tokio::test]
async fn links_to_large_files_lead_to_https() {
    let (authority, upstream) = (Authority::new(), Upstream::start().await);
    authority.sign(1);
    upstream.create("some/repo", &[("README", b"hello")]).await;
    let oids = upstream.commit_large("some/repo", &[("one.bin", b"one")]).await;
    let (node, _cluster) = serve_of(&authority, &["--git", &upstream.git_template()], &[]).await;
    let question = format!(r#"{{"operation":"download","objects":[{{"oid":"{}","size":3}}]}}"#, oids[0]);
    let lfs = format!("https://127.0.0.1:{}/some/repo.git/info/lfs/objects/", node.http);
    let answer = curl(&authority, &["--data", &question, &format!("{lfs}batch")]).await.unwrap();
    let link = format!("{lfs}{}/3", oids[0]);
    assert!(answer.contains(&link), "{answer}");
    assert_eq!(curl(&authority, &[&link]).await.unwrap(), "one");
}

#[tokio::test]
async fn clients_have_to_show_a_certificate_if_the_operator_demands_it() {
    let authority = Authority::new();
    authority.sign(1);
    let (node, _cluster, _files) = serve(&authority, &[("--http-tls-client-ca", authority.path("ca.pem"))]).await;
    let url = format!("https://127.0.0.1:{}/k", node.http);
    assert!(curl(&authority, &[&url]).await.is_err());
    let (own, key) = (authority.path("cert.pem"), authority.path("key.pem"));
    assert_eq!(curl(&authority, &["--cert", &own, "--key", &key, &url]).await.unwrap(), "value");
}

#[tokio::test]
async fn a_certificate_names_its_subject_and_a_token_does_as_well() {
    let authority = Authority::new();
    authority.sign(1);
    fs::write(authority.path("rules"), "node read k\nalice read k\n").unwrap();
    let made = ["token", "alice", "--out", &authority.path("alice")];
    let made = Command::new(env!("CARGO_BIN_EXE_datad-gossip")).args(made).output().await.unwrap();
    fs::write(authority.path("tokens"), made.stdout).unwrap();
    let options = [
        ("--http-tls-client-ca", authority.path("ca.pem")),
        ("--auth", "tokens".to_owned()),
        ("--rules", authority.path("rules")),
        ("--tokens", authority.path("tokens")),
    ];
    let (node, _cluster, _files) = serve(&authority, &options).await;
    let url = format!("https://127.0.0.1:{}/k", node.http);
    let status = ["--output", "/dev/null", "--write-out", "%{http_code}"];
    assert_eq!(curl(&authority, &[&status[..], &[&url]].concat()).await.unwrap(), "401");
    let (own, key) = (authority.path("cert.pem"), authority.path("key.pem"));
    assert_eq!(curl(&authority, &["--cert", &own, "--key", &key, &url]).await.unwrap(), "value");
    let token = fs::read_to_string(authority.path("alice")).unwrap();
    assert_eq!(curl(&authority, &["--user", &format!("any:{}", token.trim()), &url]).await.unwrap(), "value");
}

#[tokio::test]
async fn plain_http_needs_no_certificate_authorities() {
    let (upstream, empty) = (Upstream::start().await, tempfile::tempdir().unwrap());
    upstream.put_file("k", b"value".to_vec(), "text/plain");
    let none = [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", empty.path().to_str().unwrap())];
    let options = ["--files", &upstream.files_url(), "--otlp", "http://127.0.0.1:1"];
    let without = |node: &mut Serve| none.iter().for_each(|(name, value)| node.with_variable(name, value));
    let cluster = Cluster::start_with(1, QUICK, &options, without).await;
    let node = &cluster.nodes[0];
    assert_eq!(get(node.http, "/k").await.unwrap().text(), "value");
    assert!(node.log().contains("install ca-certificates"), "{}", node.log());
    let at = format!("http://127.0.0.1:{}", node.http);
    let members = Command::new(env!("CARGO_BIN_EXE_datad-gossip")).args(["members", "--at", &at]).envs(none).output();
    let members = members.await.unwrap();
    assert!(String::from_utf8_lossy(&members.stdout).contains("n1"), "{members:?}");
}
