//! Real programs: short scripts that log how they are called.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, sync::Arc};

use futures::TryStreamExt;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, UnixListener};
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::{
    provider::{CLIENT, Description, Provider, ServeError, UpdateError, empty, full},
    providers::testing::{Peers, alone, eventually, key, with_peers},
};

/// Keeps each key in a file, whose content it takes from a peer or from the folder `../origin`.
const KEEPER: &str = r#"
case $1 in
has) test -f "$2" ;;
keys) find . -type f ! -name '.*' | cut -c 3- ;;
update)
  mkdir -p "$(dirname "$2")"
  if [ -n "${DATAD_PEER_URL:-}" ]; then curl -sSf "$DATAD_PEER_URL/$2" -o .new
  else [ -f "../origin/$2" ] || exit 44; cp "../origin/$2" .new; fi
  mv .new "$2" ;;
remove) rm -f "$2" ;;
describe) echo "version v1"; echo "bytes $(wc -c <"$2")" ;;
esac
"#;

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        fs::create_dir(folder.path("origin")).unwrap();
        fs::write(folder.path("origin/k"), "value").unwrap();
        folder
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    /// A node's provider, with a program that does this.
    fn open(&self, node: &str, script: &str, change: impl Fn(&mut ExecConfig)) -> Arc<Exec> {
        let program = self.path(&format!("{node}.sh"));
        let log = "echo \"$* ${DATAD_REASON:-} ${DATAD_SECRET:-}\" >>../$(basename \"$PWD\").log";
        fs::write(&program, format!("#!/bin/sh\n{log}\n{script}\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let mut config = ExecConfig::new(program, self.path(node));
        change(&mut config);
        Arc::new(Exec::open(config).unwrap())
    }

    fn log(&self, node: &str) -> String {
        fs::read_to_string(self.path(&format!("{node}.log"))).unwrap_or_default()
    }
}

async fn get(provider: &Exec, path: &str) -> Result<(StatusCode, String), ServeError> {
    let request = Request::builder().uri(path).body(empty()).unwrap();
    let response = provider.serve(&provider.key_of(path).unwrap(), request).await?;
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

#[tokio::test]
async fn a_program_is_called_as_documented() {
    let folder = Folder::new();
    let exec = folder.open("n1", KEEPER, |_| ());
    assert!(!exec.has(&key("k")).await.unwrap());
    exec.update(&key("k"), alone()).await.unwrap();
    assert_eq!(exec.keys().try_collect::<Vec<_>>().await.unwrap(), [key("k")]);
    assert_eq!(get(&exec, "/k").await.unwrap(), (StatusCode::OK, "value".to_owned()));
    let told = Description { version: Some("v1".to_owned()), bytes: Some(5), updated_ms: None };
    assert_eq!(exec.describe(&key("k")).await.unwrap(), told);
    exec.remove(&key("k")).await.unwrap();
    assert!(matches!(get(&exec, "/k").await, Err(ServeError::NotHeld)));
    let calls = ["has k  ", "update k request ", "has k  ", "keys  ", "describe k  ", "remove k  ", "has k  "];
    assert_eq!(folder.log("n1"), calls.map(|call| call.to_owned() + "\n").concat());
}

#[tokio::test]
async fn a_file_has_no_etag_that_another_holder_could_share_for_other_bytes() {
    let folder = Folder::new();
    let exec = folder.open("n1", KEEPER, |_| ());
    exec.update(&key("k"), alone()).await.unwrap();
    let request = Request::builder().uri("/k").body(empty()).unwrap();
    let response = exec.serve(&key("k"), request).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers().get("etag"), None);
}

#[tokio::test]
async fn a_link_is_followed_only_within_the_data_folder() {
    let folder = Folder::new();
    let exec = folder.open("n1", KEEPER, |_| ());
    exec.update(&key("k"), alone()).await.unwrap();
    for (link, target) in [("n1/inside", "k"), ("n1/file", "../origin/k"), ("n1/folder", "../origin")] {
        std::os::unix::fs::symlink(target, folder.path(link)).unwrap();
    }
    assert_eq!(get(&exec, "/inside").await.unwrap().1, "value");
    for path in ["/file", "/folder/k"] {
        assert_eq!(get(&exec, path).await.unwrap().0, StatusCode::FORBIDDEN, "{path}");
    }
}

#[tokio::test]
async fn a_program_copies_from_a_node_that_has_the_key() {
    let folder = Folder::new();
    let one = folder.open("n1", KEEPER, |_| ());
    let two = folder.open("n2", KEEPER, |_| ());
    one.update(&key("k"), alone()).await.unwrap();
    fs::remove_file(folder.path("origin/k")).unwrap();
    let peers = Peers::new([("gone", folder.open("n3", KEEPER, |_| ()) as _), ("n1", one as _)]);
    two.update(&key("k"), with_peers(&["gone", "n1"], &peers)).await.unwrap();
    assert_eq!(get(&two, "/k").await.unwrap().1, "value");
}

#[tokio::test]
async fn the_status_of_an_update_tells_what_is_wrong() {
    let folder = Folder::new();
    let update = async |script: &str| {
        let exec = folder.open("n1", &format!("[ $1 = update ] || exit 1\n{script}"), |_| ());
        exec.update(&key("k"), alone()).await.unwrap_err()
    };
    assert!(matches!(update("exit 44").await, UpdateError::NotFound));
    assert!(matches!(update("echo no >&2; exit 43").await, UpdateError::Forbidden(reason) if reason == "no"));
    let later = update("echo retry-after 7; exit 75").await;
    assert!(matches!(later, UpdateError::Later { after, .. } if after.as_secs() == 7));
    assert!(
        matches!(update("echo one >&2; echo two >&2; exit 3").await, UpdateError::Failed(reason) if reason == "two")
    );
    assert!(matches!(update("exit 3").await, UpdateError::Failed(reason) if reason.contains("status 3")));
    let lies = update("exit 0").await;
    assert!(matches!(&lies, UpdateError::Failed(reason) if reason.contains("as absent")), "{lies}");
}

#[tokio::test]
async fn a_cancelled_update_ends_all_that_the_program_has_started() {
    let folder = Folder::new();
    let script = "[ $1 = update ] || exit 1\nsh -c 'echo $$ >../pid; exec sleep 600' & wait";
    let exec = folder.open("n1", script, |_| ());
    let pid = || fs::read_to_string(folder.path("pid")).unwrap_or_default().trim().to_owned();
    let update = AbortOnDropHandle::new(tokio::spawn(async move { exec.update(&key("k"), alone()).await }));
    eventually("the program has started another one", || !pid().is_empty()).await;
    drop(update);
    let state = || fs::read_to_string(format!("/proc/{}/stat", pid())).unwrap_or_default();
    eventually("it has ended", || state().is_empty() || state().contains(") Z ")).await;
}

#[tokio::test]
async fn data_comes_from_a_folder_a_port_or_a_socket() {
    let folder = Folder::new();
    let answer = async |request: Request<hyper::body::Incoming>| {
        let text = format!("{} {}", request.method(), request.uri());
        Ok::<_, std::convert::Infallible>(http::Response::new(full(text)))
    };
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/base/", port.local_addr().unwrap());
    fs::create_dir(folder.path("n1")).unwrap();
    let socket = UnixListener::bind(folder.path("n1/s")).unwrap();
    let _servers = [
        AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((stream, _)) = port.accept().await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)));
            }
        })),
        AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((stream, _)) = socket.accept().await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)));
            }
        })),
    ];
    let at = |data_url: &str| folder.open("n1", KEEPER, |config| data_url.clone_into(&mut config.data_url));
    assert_eq!(get(&at(&url), "/k?a=1").await.unwrap().1, "GET /base/k?a=1");
    assert_eq!(get(&at("unix:s"), "/k").await.unwrap().1, "GET /k");
    fs::create_dir(folder.path("n1/out")).unwrap();
    fs::write(folder.path("n1/out/k"), "x").unwrap();
    fs::write(folder.path("n1/out/.new"), "x").unwrap();
    fs::write(folder.path("n1/k"), "").unwrap();
    fs::write(folder.path("n1/.new"), "").unwrap();
    assert_eq!(get(&at("out"), "/k").await.unwrap().1, "x");
    assert_eq!(get(&at("out"), "/.new").await.unwrap().0, StatusCode::NOT_FOUND);
    let silent = get(&at("unix:nothing"), "/k").await;
    assert!(matches!(silent, Err(ServeError::Overloaded { .. })), "the key may well be there");
}

#[test]
fn wrong_settings_are_refused_with_the_reason() {
    let folder = Folder::new();
    let program = folder.path("origin/k");
    let open = |program: &Path, data_url: &str| {
        let mut config = ExecConfig::new(program, folder.path("n1"));
        data_url.clone_into(&mut config.data_url);
        Exec::open(config).unwrap_err().to_string()
    };
    assert!(open(&program, ".").contains("chmod"), "{}", open(&program, "."));
    assert!(open(Path::new("no-such-program"), ".").contains("PATH"));
    for url in ["https://host/", "ftp://host/", "http://host/?a"] {
        assert!(open(Path::new("sh"), url).contains("invalid data URL"), "{url}");
    }
}

/// The clock jumps ahead while nothing but time passes.
#[tokio::test(start_paused = true)]
async fn a_call_that_hangs_is_given_up() {
    let folder = Folder::new();
    let exec = folder.open("n1", "exec sleep 600", |_| ());
    let error = exec.has(&key("k")).await.unwrap_err().to_string();
    assert!(error.contains("timed out"), "{error}");
}

#[tokio::test]
async fn a_client_with_many_questions_does_not_keep_others_from_an_answer() {
    let folder = Folder::new();
    let slow = r#"[ "$1" = has ] || exit; while [ ! -e ../enough ]; do sleep 0.1; done; exit 1"#;
    let exec = folder.open("n1", slow, |_| ());
    let ask = |client: &'static str, path: String| {
        let exec = exec.clone();
        let request = Request::builder().uri(&path).header(CLIENT, client).body(empty()).unwrap();
        AbortOnDropHandle::new(tokio::spawn(async move { exec.serve(&key(&path[1..]), request).await.map(drop) }))
    };
    let greedy: Vec<_> = (0..50).map(|number| ask("1", format!("/a{number}"))).collect();
    eventually("the first questions are asked", || folder.log("n1").lines().count() > 1).await;
    let modest = ask("2", "/b".to_owned());
    eventually("the question of the other client is asked", || folder.log("n1").contains("has b")).await;
    fs::write(folder.path("enough"), "").unwrap();
    assert!(matches!(modest.await.unwrap(), Err(ServeError::NotHeld)));
    drop(greedy);
}
