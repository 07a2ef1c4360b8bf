//! The examples that are programs, each as three processes of which one is killed.

use std::{path::PathBuf, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

use super::harness::{Browser, DEADLINE, eventually, get, git};

/// A process of an example.
struct Process {
    child: Child,
    http: u16,
    output: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts an example, and returns the arguments with which another process joins this one.
    async fn start(example: &str, arguments: &[String]) -> (Self, Vec<String>) {
        let programs = PathBuf::from(env!("CARGO_BIN_EXE_datad-gossip")).parent().unwrap().join("examples");
        let mut command = Command::new(programs.join(example));
        let mut child = command.args(arguments).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
        let said = async {
            loop {
                let line = output.next_line().await.unwrap().expect("it serves");
                if let Some((_, next)) = line.split_once(&format!("another one: {example} ")) {
                    return next.split(' ').map(str::to_owned).collect::<Vec<_>>();
                }
            }
        };
        let next = tokio::time::timeout(DEADLINE, said).await.expect("it says how to start another one");
        let address = next.iter().find_map(|word| word.strip_prefix("127.0.0.1:")).unwrap();
        // The next process is to listen one port above this one.
        let http = address.parse::<u16>().unwrap() - 1;
        let own_port =
            |word: String| if word.ends_with(&format!(":{}", http + 1)) { "127.0.0.1:0".to_owned() } else { word };
        (Self { child, http, output }, next.into_iter().map(own_port).collect())
    }
}

/// Requests `path` at three processes, and again at the others when one of them is dead.
async fn survives(example: &str, arguments: &[&str], path: &str, expected: &str) {
    let first: Vec<String> = arguments.iter().map(ToString::to_string).collect();
    let (first, next) = Process::start(example, &first).await;
    let (second, _) = Process::start(example, &next).await;
    let (third, _) = Process::start(example, &next).await;
    let mut processes = vec![first, second, third];
    for process in &processes {
        assert_eq!(get(process.http, path).await.unwrap().text(), expected, "{example}");
    }
    processes[0].child.kill().await.unwrap();
    for process in &mut processes[1..] {
        let port = process.http;
        eventually("the others answer", async || get(port, path).await.is_ok_and(|answer| answer.text() == expected))
            .await;
        assert!(process.child.try_wait().unwrap().is_none(), "{:?}", process.output.next_line().await);
    }
}

#[tokio::test]
async fn the_web_service_outlives_a_process() {
    survives("service", &["127.0.0.1:0"], "/texts/a/b", "this is the text a/b").await;
    survives("service", &["127.0.0.1:0"], "/words/a/b", "5\n").await;
}

#[tokio::test]
async fn the_page_of_a_gateway_below_a_path_stays_there() {
    let (process, _) = Process::start("service", &["127.0.0.1:0".to_owned()]).await;
    for (from, to) in [("/texts", "/texts/-/"), ("/texts/-", "/texts/-/"), ("/texts/-/keys/", "/texts/-/keys")] {
        assert_eq!(get(process.http, from).await.unwrap().header("location"), to, "{from}");
    }
    get(process.http, "/texts/a/b").await.unwrap();
    let mut browser = Browser::open(&format!("http://127.0.0.1:{}/texts/-/#a/b", process.http)).await;
    browser.until_shown(&["● serving", "● ready", "was fetched from its origin"]).await;
}

#[tokio::test]
async fn the_build_cache_outlives_a_process() {
    let folder = tempfile::tempdir().unwrap();
    let [repository, results] = ["repository", "results"].map(|name| folder.path().join(name));
    std::fs::create_dir(&repository).unwrap();
    std::fs::write(repository.join("Makefile"), "program:\n\techo built >$@\n").unwrap();
    for arguments in [&["init", "-q"][..], &["add", "."], &["commit", "-q", "-m", "all"]] {
        git(&repository, arguments).await.unwrap();
    }
    let commit = git(&repository, &["rev-parse", "HEAD"]).await.unwrap();
    let arguments = [repository.to_str().unwrap(), results.to_str().unwrap(), "127.0.0.1:0"];
    survives("build_cache", &arguments, &format!("/{}/program", commit.trim()), "built\n").await;
}
