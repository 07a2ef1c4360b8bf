//! Repositories whose origin is reached by ssh, and several origins in one cluster.

use std::{
    fs,
    os::fd::OwnedFd,
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use http::StatusCode;
use tempfile::TempDir;
use tokio::{net::TcpListener, process::Command};
use tokio_util::task::AbortOnDropHandle;

use super::harness::{Checkout, Cluster, QUICK, Serve, Upstream, get};

const REPO: &str = "some/repo";

/// Debian's sshd, started for each connection, and a client configuration that it accepts.
struct Host {
    folder: TempDir,
    port: u16,
    user: String,
    connections: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

impl Host {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_owned();
        for name in ["host", "client"] {
            let mut make = Command::new("ssh-keygen");
            make.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(path.join(name));
            assert!(make.status().await.unwrap().success());
        }
        let show = path.display();
        // With another home, the shell does not run the startup files of the user, which can take seconds.
        // The default key exchange takes more CPU time than everything else in these tests.
        let server = format!(
            "HostKey {show}/host\nAuthorizedKeysFile {show}/client.pub\nStrictModes no\nUsePAM no\nPidFile none\n\
             PasswordAuthentication no\nPermitRootLogin prohibit-password\nAcceptEnv GIT_PROTOCOL\n\
             KexAlgorithms curve25519-sha256\nSetEnv HOME={show} PATH={show}:/usr/bin:/bin\n"
        );
        fs::write(path.join("server"), server).unwrap();
        let user = String::from_utf8(Command::new("id").arg("-un").output().await.unwrap().stdout).unwrap();
        if user.trim() == "root" {
            // Debian's service makes it when it starts.
            fs::create_dir_all("/run/sshd").unwrap();
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = path.clone();
        let connections = Arc::new(AtomicUsize::new(0));
        let accepted = connections.clone();
        let task = tokio::spawn(async move {
            let mut running = Vec::new();
            loop {
                let stream = listener.accept().await.unwrap().0.into_std().unwrap();
                accepted.fetch_add(1, Ordering::Relaxed);
                stream.set_nonblocking(false).unwrap();
                let [input, output] = [stream.try_clone().unwrap(), stream].map(|end| Stdio::from(OwnedFd::from(end)));
                let mut sshd = Command::new("/usr/sbin/sshd");
                sshd.args(["-i", "-e", "-f"]).arg(served.join("server")).stdin(input).stdout(output);
                running.push(sshd.stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap());
            }
        });
        let host =
            Self { folder, port, user: user.trim().to_owned(), connections, _task: AbortOnDropHandle::new(task) };
        host.trust("host.pub");
        host
    }

    /// Has clients expect the host key in this file.
    fn trust(&self, name: &str) {
        let (path, port) = (self.folder.path(), self.port);
        let key = fs::read_to_string(path.join(name)).unwrap();
        fs::write(path.join("known"), format!("[127.0.0.1]:{port} {key}")).unwrap();
        let show = path.display();
        let client = format!(
            "Host *\n  IdentityFile {show}/client\n  IdentitiesOnly yes\n  UserKnownHostsFile {show}/known\n  \
             GlobalKnownHostsFile /dev/null\n"
        );
        fs::write(path.join("config"), client).unwrap();
    }

    fn config(&self) -> String {
        self.folder.path().join("config").display().to_string()
    }

    /// The template for repositories at `path`, which has `{key}` in it.
    fn template(&self, path: &Path) -> String {
        format!("ssh://{}@127.0.0.1:{}{}", self.user, self.port, path.display())
    }
}

#[tokio::test]
async fn a_repository_is_mirrored_by_ssh_with_the_keys_and_known_hosts_of_a_file() {
    let (upstream, host) = (Upstream::start().await, Host::start().await);
    upstream.create(REPO, &[("README", b"one")]).await;
    let (template, config) = (host.template(&upstream.bare("{key}")), host.config());
    let cluster = async |settings: &str, change: &dyn Fn(&mut Serve)| {
        Cluster::start_with(1, &format!("{QUICK}{settings}"), &["--git", &template], change).await
    };
    let clusters = [
        cluster("", &|node| node.with("--git-ssh-config", &config)).await,
        cluster("", &|node| node.with_variable("DATAD_GIT_SSH_CONFIG", &config)).await,
        cluster(&format!("\ngit_ssh_config = {config:?}\n"), &|_| {}).await,
    ];
    for (cluster, new) in clusters.iter().zip(["two", "three", "four"]) {
        let node = &cluster.nodes[0];
        Checkout::clone(node.http, "/some/repo", &[]).await.unwrap();
        upstream.commit(REPO, &[("README", new.as_bytes())]).await;
        let clone = Checkout::clone(node.http, "/some/repo", &[]).await.unwrap();
        assert_eq!(clone.git(&["rev-parse", "HEAD"]).await.unwrap(), upstream.head(REPO).await);
        let missing = get(node.http, "/some/other/info/refs?service=git-upload-pack").await.unwrap();
        assert_eq!(missing.status, StatusCode::NOT_FOUND, "{}", missing.text());
    }
}

#[tokio::test]
async fn one_ssh_connection_serves_all_requests_with_the_settings_of_the_guide() {
    let upstream = Upstream::start().await;
    let host = Host::start().await;
    upstream.create(REPO, &[("README", b"one")]).await;
    let sockets = host.folder.path().display();
    let settings = format!("  ControlMaster auto\n  ControlPath {sockets}/%C\n  ControlPersist 10m\n");
    fs::write(host.config(), fs::read_to_string(host.config()).unwrap() + &settings).unwrap();
    let options = ["--git", &host.template(&upstream.bare("{key}")), "--git-ssh-config", &host.config()];
    let cluster = Cluster::start(1, QUICK, &options).await;
    Checkout::clone(cluster.nodes[0].http, "/some/repo", &[]).await.unwrap();
    let connections = host.connections.load(Ordering::Relaxed);
    for new in ["two", "three"] {
        upstream.commit(REPO, &[("README", new.as_bytes())]).await;
        let clone = Checkout::clone(cluster.nodes[0].http, "/some/repo", &[]).await.unwrap();
        assert_eq!(clone.read("README"), new);
    }
    assert_eq!(host.connections.load(Ordering::Relaxed), connections);
}

#[tokio::test]
async fn a_host_with_another_key_is_not_trusted() {
    let (upstream, host) = (Upstream::start().await, Host::start().await);
    upstream.create(REPO, &[("README", b"one")]).await;
    host.trust("client.pub");
    let config = host.config();
    let origin = ["--git", &host.template(&upstream.bare("{key}")), "--git-ssh-config", &config];
    let cluster = Cluster::start(1, QUICK, &origin).await;
    let refused = get(cluster.nodes[0].http, "/some/repo/info/refs?service=git-upload-pack").await.unwrap();
    assert!(refused.status.is_server_error(), "{}", refused.text());
    assert!(refused.text().contains("Host key verification failed"), "{}", refused.text());
    host.trust("host.pub");
    cluster.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
    Checkout::clone(cluster.nodes[0].http, "/some/repo", &[]).await.unwrap();
}

#[tokio::test]
async fn keys_with_a_prefix_have_an_origin_of_their_own() {
    let (usual, other) = (Upstream::start().await, Upstream::start().await);
    usual.create(REPO, &[("README", b"usual")]).await;
    other.create("team/tool", &[("README", b"other")]).await;
    let (template, own) = (usual.git_template(), format!("corp/={}", other.git_template()));
    let flag = ["--git", &template];
    // One of these two on the command line would replace both in the file.
    let file = format!("{QUICK}\ngit = {template:?}\ngit_origin = [{own:?}]\n");
    for cluster in [
        Cluster::start_with(1, QUICK, &flag, |node| node.with("--git-origin", &own)).await,
        Cluster::start_with(1, QUICK, &flag, |node| node.with_variable("DATAD_GIT_ORIGIN", &own)).await,
        Cluster::start(1, &file, &[]).await,
    ] {
        let port = cluster.nodes[0].http;
        for (path, expected) in [("/some/repo", "usual"), ("/corp/team/tool.git", "other")] {
            assert_eq!(Checkout::clone(port, path, &[]).await.unwrap().read("README"), expected);
        }
        let missing = get(port, "/team/tool/info/refs?service=git-upload-pack").await.unwrap();
        assert_eq!(missing.status, StatusCode::NOT_FOUND);
    }
}

#[tokio::test]
async fn one_cluster_has_repositories_and_below_some_folders_files() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("README", b"a repository")]).await;
    upstream.put_file("artifacts/tool", b"a file".to_vec(), "text/plain");
    let (template, files) = (upstream.git_template(), upstream.files_url());
    let flags = ["--git", &template, "--files", &files];
    let file = format!("{QUICK}\ngit = {template:?}\nfiles = {files:?}\nfiles_prefix = [\"artifacts\"]\n");
    for cluster in [
        Cluster::start_with(2, QUICK, &flags, |node| node.with("--files-prefix", "other,artifacts/")).await,
        Cluster::start_with(1, QUICK, &flags, |node| node.with_variable("DATAD_FILES_PREFIX", "artifacts")).await,
        Cluster::start(1, &file, &[]).await,
    ] {
        for node in &cluster.nodes {
            assert_eq!(Checkout::clone(node.http, "/some/repo", &[]).await.unwrap().read("README"), "a repository");
            assert_eq!(get(node.http, "/artifacts/tool").await.unwrap().text(), "a file");
        }
    }
}

#[tokio::test]
async fn an_ssh_origin_names_its_lfs_server() {
    let (upstream, host) = (Upstream::start().await, Host::start().await);
    upstream.create(REPO, &[("README", b"one")]).await;
    upstream.commit_large(REPO, &[("large.bin", b"large")]).await;
    let (script, url) =
        (host.folder.path().join("git-lfs-authenticate"), upstream.git_template().replace("{key}", REPO));
    fs::write(&script, format!("#!/bin/sh\necho '{{\"href\": \"{url}/info/lfs\"}}'\n")).unwrap();
    fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let options = ["--git", &host.template(&upstream.bare("{key}")), "--git-ssh-config", &host.config()];
    let cluster = Cluster::start(1, QUICK, &options).await;
    assert_eq!(
        Checkout::clone_large(cluster.nodes[0].http, "/some/repo", &[]).await.unwrap().read("large.bin"),
        "large"
    );
}
