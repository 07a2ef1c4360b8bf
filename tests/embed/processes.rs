//! Actors and caches in separate processes. The test program starts itself as each node.

#[cfg(feature = "postgres")]
#[path = "../fixtures/released/account_node.rs"]
mod account_node;
#[cfg(feature = "postgres")]
mod bank;
#[path = "../fixtures/released/cache_node.rs"]
mod cache_node;
#[path = "../fixtures/released/counter_node.rs"]
mod counter_node;
#[cfg(feature = "sqlite")]
mod crashes;
#[cfg(feature = "postgres")]
#[path = "../fixtures/released/message_node.rs"]
mod message_node;
#[cfg(all(feature = "postgres", feature = "sqlite"))]
mod signups;
#[cfg(all(feature = "postgres", feature = "sqlite"))]
mod tickets;

use std::{path::PathBuf, process::Stdio, sync::Arc, time::Duration};

use datad_gossip::{Cache, ClusterKey, MemberState, Node};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

use crate::{
    common::DEADLINE,
    counter::{Counter, Load, Probe, add, patient},
    durable_actor::{Account, Sqlite, deposit},
};

const COUNTERS: usize = 12;

/// Answers each line of its input, and shuts down at the end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the other tests run it as a child process"]
async fn node() {
    let Some(folder) = std::env::var_os("TEST_FOLDER").map(PathBuf::from) else { return };
    let store = Sqlite::open(&folder.join("accounts.db")).unwrap();
    let files = Cache::<String, String>::builder("files")
        .loader(move |name, _| std::future::ready(std::fs::read_to_string(folder.join(name)).map(Some)));
    let [handle_time, stop_time] = [100, 1_200].map(Duration::from_millis);
    let probe = Arc::new(Probe { handle_time, stop_time, ..Probe::default() });
    let builder = Node::from_env().unwrap().configure(|config| config.profile = patient().profile).cache(&files);
    let builder = builder.durable::<Account>(store);
    let builder = match std::env::var("DATAD_NAME").unwrap().as_str() {
        "newer" => builder.actor(move || Counter::<2>(probe.clone())),
        "without" => builder,
        _ => builder.actor(move || Counter::<1>(probe.clone())),
    };
    let node = builder.start().await.unwrap();
    let (client, mut load) = (node.client(), None);
    println!("reply {}", node.address());
    for line in std::io::stdin().lines().map(Result::unwrap) {
        let reply = match line.split_once(' ').unwrap_or((&line, "")) {
            ("members", count) => {
                let expected = vec![MemberState::Serving; count.parse().unwrap()];
                client.view_when(|view| view.alive().map(|member| &member.state).eq(&expected)).await.me().to_string()
            }
            ("load", _) => load.replace(Load::start(&client, COUNTERS, 4)).is_none().to_string(),
            ("finish", _) => load.take().unwrap().finish().await.to_string(),
            ("sum", _) => add::<Counter>(&client, COUNTERS, 0).await.to_string(),
            ("deposit", line) => deposit(&client, line).await.unwrap().to_string(),
            ("get", name) => files.get(&name.to_owned()).await.unwrap().unwrap().to_string(),
            ("invalidate", name) => files.invalidate(&name.to_owned()).await.is_ok().to_string(),
            _ => panic!("unknown command {line}"),
        };
        println!("reply {reply}");
    }
    node.shutdown().await;
    assert_eq!(client.actor_state_losses(), 0);
}

#[test]
#[ignore = "the upgrade test runs it as a child process"]
fn upgraded_node() {
    if std::env::var_os("TEST_FOLDER").is_some() {
        counter_node::main();
    }
}

#[test]
#[ignore = "the upgrade test runs it as a child process"]
fn upgraded_cache_node() {
    if std::env::var_os("TEST_FOLDER").is_some() {
        cache_node::main();
    }
}

struct Process {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Process {
    async fn send(&mut self, line: &str) {
        self.child.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    async fn reply(&mut self) -> String {
        loop {
            let line = tokio::time::timeout(DEADLINE, self.output.next_line()).await.unwrap().unwrap().unwrap();
            if let Some((_, reply)) = line.split_once("reply ") {
                return reply.to_owned();
            }
        }
    }

    async fn ask(&mut self, line: &str) -> String {
        self.send(line).await;
        self.reply().await
    }

    async fn stop(&mut self) {
        drop(self.child.stdin.take());
        assert!(tokio::time::timeout(DEADLINE, self.child.wait()).await.unwrap().unwrap().success());
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.child.id().unwrap().try_into().unwrap()).unwrap(), signal).unwrap();
    }
}

struct Site {
    secret: ClusterKey,
    folder: tempfile::TempDir,
    program: PathBuf,
    /// The test of `program` that runs a node.
    test: &'static str,
}

impl Site {
    async fn three() -> (Self, [Process; 3]) {
        Self::three_of(std::env::current_exe().unwrap(), "processes::node").await
    }

    async fn three_of(program: PathBuf, test: &'static str) -> (Self, [Process; 3]) {
        let site = Self { secret: ClusterKey::generate(), folder: tempfile::tempdir().unwrap(), program, test };
        site.with_three().await
    }

    async fn with_three(self) -> (Self, [Process; 3]) {
        let site = self;
        let first = site.start("n0", "").await;
        let (second, third) = tokio::join!(site.start("n1", &first.address), site.start("n2", &first.address));
        let mut nodes = [first, second, third];
        for node in &mut nodes {
            node.ask("members 3").await;
        }
        (site, nodes)
    }

    async fn start(&self, name: &str, seed: &str) -> Process {
        let mut command = Command::new(&self.program);
        command.args(["--exact", self.test, "--ignored", "--nocapture"]).env_clear();
        command.envs([("DATAD_NAME", name), ("DATAD_SEED", seed), ("DATAD_LISTEN", "127.0.0.1:0")]);
        command.env("DATAD_CLUSTER_KEY", self.secret.to_text()).env("TEST_FOLDER", self.folder.path());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut process = Process { child, output, address: String::new() };
        process.address = process.reply().await;
        process
    }
}

#[tokio::test]
async fn a_rolling_restart_under_load_fails_no_call_and_loses_no_count() {
    let (site, mut nodes) = Site::three().await;
    restart_under_load(&site, &mut nodes, false).await;
}

#[tokio::test]
#[ignore = "it needs a program that is built with a release: tests/long upgrade"]
async fn an_upgrade_under_load_and_its_rollback_fail_no_call_and_lose_no_count() {
    let release = PathBuf::from(std::env::var_os("DATAD_RELEASE").unwrap());
    let (mut site, mut nodes) = Site::three_of(release.clone(), "processes::upgraded_node").await;
    for program in [std::env::current_exe().unwrap(), release] {
        site.program = program;
        restart_under_load(&site, &mut nodes, true).await;
    }
}

#[tokio::test]
#[ignore = "it needs a program that is built with a release: tests/long upgrade"]
async fn an_upgrade_of_caches_and_its_rollback_keep_their_values_and_invalidations() {
    let release = PathBuf::from(std::env::var_os("DATAD_RELEASE").unwrap());
    let (mut site, mut nodes) = Site::three_of(release.clone(), "processes::upgraded_cache_node").await;
    let rows = site.folder.path().join("rows");
    std::fs::create_dir(&rows).unwrap();
    for name in (0..cache_node::ROWS).map(|number| number.to_string()) {
        std::fs::write(rows.join(&name), &name).unwrap();
    }
    for program in [std::env::current_exe().unwrap(), release] {
        site.program = program;
        restart_caches_under_load(&site, &mut nodes).await;
    }
}

async fn restart_caches_under_load(site: &Site, nodes: &mut [Process; 3]) {
    let rows = site.folder.path().join("rows");
    let away = site.folder.path().join("away");
    for node in &mut *nodes {
        node.ask("read").await;
        node.ask("load").await;
    }
    for number in 0..3 {
        nodes[number].ask("finish").await;
        nodes[number].stop().await;
        nodes[number] = site.start(&format!("n{number}"), &nodes[(number + 1) % 3].address).await;
        for node in &mut *nodes {
            node.ask("members 3").await;
        }
        // Without the database, the restarted node has to get every value from the others.
        std::fs::rename(&rows, &away).unwrap();
        nodes[number].ask("read").await;
        std::fs::rename(&away, &rows).unwrap();
        nodes[number].ask("load").await;
        for writer in 0..3 {
            let value = format!("step {number}, written at {writer}");
            std::fs::write(rows.join("changing"), &value).unwrap();
            nodes[writer].ask("invalidate changing").await;
            for node in &mut *nodes {
                assert_eq!(node.ask("get changing").await, value);
            }
        }
    }
    for node in &mut *nodes {
        node.ask("finish").await;
    }
}

async fn restart_under_load(site: &Site, nodes: &mut [Process; 3], waits_for_members: bool) {
    let mut acknowledged: u64 = nodes[0].ask("sum").await.parse().unwrap();
    for node in &mut *nodes {
        node.ask("load").await;
    }
    for number in 0..3 {
        acknowledged += nodes[number].ask("finish").await.parse::<u64>().unwrap();
        nodes[number].stop().await;
        nodes[number] = site.start(&format!("n{number}"), &nodes[(number + 1) % 3].address).await;
        nodes[number].ask("load").await;
        for node in nodes.iter_mut().filter(|_| waits_for_members) {
            node.ask("members 3").await;
            node.ask("sum").await;
        }
    }
    for node in &mut *nodes {
        acknowledged += node.ask("finish").await.parse::<u64>().unwrap();
    }
    assert_eq!(nodes[0].ask("sum").await, acknowledged.to_string());
}

#[tokio::test]
async fn a_mass_join_of_mixed_versions_is_rolled_back_without_a_loss() {
    let (site, [mut first, _second, _third]) = Site::three().await;
    first.ask("load").await;
    let names = ["newer", "without", "n3", "n4", "n5", "n6"];
    let mut joined = futures::future::join_all(names.map(|name| site.start(name, &first.address))).await;
    first.ask("members 9").await;
    first.ask("sum").await;
    futures::future::join_all(joined.iter_mut().map(Process::stop)).await;
    assert_eq!(first.ask("finish").await, first.ask("sum").await);
}

#[tokio::test]
async fn the_accounts_of_the_example_survive_kill_9() {
    let (_site, [mut first, second, third]) = Site::three().await;
    for account in 0..10 {
        assert_eq!(first.ask(&format!("deposit account/{account} 5")).await, "5");
    }
    [second, third].iter().for_each(|node| node.signal(Signal::KILL));
    first.ask("members 1").await;
    for account in 0..10 {
        assert_eq!(first.ask(&format!("deposit account/{account} 2")).await, "7");
    }
}

#[tokio::test]
async fn a_paused_process_does_not_serve_what_was_invalidated_meanwhile() {
    let (site, [mut first, mut paused, _third]) = Site::three().await;
    std::fs::write(site.folder.path().join("file"), "old").unwrap();
    assert_eq!(paused.ask("get file").await, "old");
    paused.signal(Signal::STOP);
    std::fs::write(site.folder.path().join("file"), "new").unwrap();
    assert_eq!(first.ask("invalidate file").await, "true");
    paused.send("get file").await;
    paused.signal(Signal::CONT);
    assert_eq!(paused.reply().await, "new");
}

#[tokio::test]
async fn actors_that_are_only_read_keep_their_state_through_a_pause_beyond_the_grace_period() {
    let (_site, [mut first, mut paused, _third]) = Site::three().await;
    first.ask("load").await;
    first.ask("sum").await;
    let acknowledged = first.ask("finish").await;
    paused.signal(Signal::STOP);
    first.ask("members 2").await;
    assert_ne!(first.ask("sum").await, acknowledged, "stand-ins answer after the grace period");
    paused.signal(Signal::CONT);
    first.ask("members 3").await;
    paused.ask("members 3").await;
    // A stand-in has met its original by the time that its node has stopped.
    drop(first.child.stdin.take());
    first.child.wait().await.unwrap();
    assert_eq!(paused.ask("sum").await, acknowledged);
}
