//! `doctor`: each planted fault is named with what to do, and a healthy cluster has none.

mod outcomes;

use std::{
    net::{TcpListener, UdpSocket},
    os::unix::fs::symlink,
    path::Path,
    process::Output,
};

use futures::StreamExt;
use tokio::process::Command;

use super::{
    harness::{Cluster, QUICK, Serve, command, eventually, get, port, write_key},
    misconfigured::Authority,
};

/// Settings of a new node of the cluster, as flags.
pub(crate) struct Settings(Vec<(String, String)>);

impl Settings {
    pub(crate) fn of(cluster: &Cluster, name: &str) -> Self {
        let folder = cluster.folder();
        let pairs = [
            ("--name", name.to_owned()),
            ("--listen", format!("127.0.0.1:{}", port())),
            ("--http", format!("127.0.0.1:{}", port())),
            ("--data", folder.join(name).display().to_string()),
            ("--cluster-key-file", folder.join("cluster.key").display().to_string()),
            ("--seed", cluster.nodes.first().map_or(String::new(), |node| format!("127.0.0.1:{}", node.port))),
            ("--files", folder.display().to_string()),
            ("--profile", "local".to_owned()),
            // The tests may run on a machine without much space.
            ("--disk-high", "1".to_owned()),
        ];
        Self(
            pairs
                .into_iter()
                .filter(|(_, value)| !value.is_empty())
                .map(|(name, value)| (name.into(), value))
                .collect(),
        )
    }

    pub(crate) fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.0.retain(|(known, _)| known != name);
        self.0.push((name.to_owned(), value.to_string()));
        self
    }

    pub(crate) fn without(mut self, name: &str) -> Self {
        self.0.retain(|(known, _)| known != name);
        self
    }

    /// A command of the program with these settings, started by another program if `wrapper` names one.
    pub(crate) fn command(&self, wrapper: &[String], name: &str) -> Command {
        let program = command().to_owned();
        let mut line = wrapper.iter().chain([&program]);
        let mut started = Command::new(line.next().expect("the program at least"));
        started.args(line).arg(name).args(self.0.iter().flat_map(|(name, value)| [name, value])).kill_on_drop(true);
        started
    }

    pub(crate) async fn doctor(&self) -> (i32, String) {
        self.doctor_by(&[]).await
    }

    pub(crate) async fn doctor_by(&self, wrapper: &[String]) -> (i32, String) {
        outcome(&self.command(wrapper, "doctor").output().await.unwrap())
    }
}

fn outcome(output: &Output) -> (i32, String) {
    let text = [&output.stdout[..], &output.stderr[..]].map(String::from_utf8_lossy).concat();
    (output.status.code().unwrap(), text)
}

/// Checks that exactly 1 problem found, and that the text has all of `words`.
pub(crate) fn is_named((status, text): (i32, String), words: &[&str]) {
    assert!(status == 1 && text.contains("1 problem found"), "{words:?}: {text}");
    assert!(words.iter().all(|word| text.contains(word)), "{text} lacks one of {words:?}");
}

async fn of_running(node: &Serve) -> (i32, String) {
    let at = format!("http://127.0.0.1:{}", node.http);
    outcome(&Command::new(command()).args(["doctor", "--at", &at]).output().await.unwrap())
}

#[tokio::test]
async fn a_node_that_could_not_join_or_run_learns_why_and_what_to_do() {
    let source = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    let new = |name| Settings::of(&cluster, name);
    let healthy = new("n2").doctor().await;
    assert_eq!(healthy.0, 0, "{}", healthy.1);

    // With its own folder, it is the running node that is asked.
    assert_eq!(new("n1").doctor().await.0, 0);

    let (other_key, twin) = (cluster.folder().join("other.key"), cluster.folder().join("twin"));
    write_key(&other_key);
    // As a firewall looks from outside.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let no_origin = format!("http://127.0.0.1:{}/", port());
    // Each has a name of its own, because they visit the cluster at the same time.
    let faults = [
        (new("n2").with("--cluster-key-file", other_key.display()), ["another cluster key", "the same key"]),
        (new("n1").with("--data", twin.display()), ["already called n1", "--name"]),
        (new("n3").with("--seed", "nowhere.invalid:1"), ["nowhere.invalid", "DNS"]),
        (new("n4").with("--seed", silent.local_addr().unwrap()), ["no answer", "allow UDP"]),
        (new("n5").with("--replicas", 0), ["`replicas` is 0", "fix the settings"]),
        (new("n6").with("--data", "/proc/datad"), ["cannot write to /proc", "--data"]),
        (new("n7").with("--disk-low", 0.0001).with("--disk-high", 0.0002), ["full", "--disk-high"]),
        (new("n8").with("--http", taken.local_addr().unwrap()), ["/tcp", "--http"]),
        (new("n11").with("--listen", silent.local_addr().unwrap()), ["/udp", "--listen"]),
        (new("n9").with("--files", no_origin), ["the origin 127.0.0.1", "start it"]),
        // The kernel refuses to send to port 0, so the probe does not leave this machine.
        (new("n10").with("--advertise", "192.0.2.7:0"), ["192.0.2.7", "--advertise"]),
    ];
    let examined = faults.iter().map(async |(settings, words)| is_named(settings.doctor().await, words));
    futures::future::join_all(examined).await;
}

#[tokio::test]
async fn a_machine_without_a_complete_git_is_told_to_install_it() {
    let source = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(0, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    let settings = Settings::of(&cluster, "n1").without("--files").with("--git", "https://{key}.git");
    let (status, text) = settings.doctor().await;
    assert_eq!(status, 0, "{text}");
    let with_git = async |script: &str| {
        let folder = tempfile::tempdir().unwrap();
        if !script.is_empty() {
            std::fs::write(folder.path().join("git"), script).unwrap();
            std::process::Command::new("chmod").arg("+x").arg(folder.path().join("git")).status().unwrap();
        }
        symlink(Path::new("/bin/sh"), folder.path().join("sh")).unwrap();
        outcome(&settings.command(&[], "doctor").env("PATH", folder.path()).output().await.unwrap())
    };
    is_named(with_git("").await, &["git is not installed", "install git"]);
    is_named(with_git("#!/bin/sh\necho /nowhere\n").await, &["no http-backend", "install git"]);
    let parts = tempfile::tempdir().unwrap();
    std::fs::write(parts.path().join("git-http-backend"), "").unwrap();
    let old = format!("#!/bin/sh\n[ $1 = --version ] && echo git version 2.20.1 || echo {}\n", parts.path().display());
    is_named(with_git(&old).await, &["git is 2.20", "install git 2.37 or later"]);
}

#[tokio::test]
async fn a_certificate_that_has_expired_is_named() {
    let source = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(0, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    let mut settings = Settings::of(&cluster, "n1").without("--cluster-key-file");
    for (option, path) in Authority::new(cluster.folder()).sign("n1", 2001) {
        settings = settings.with(option, path.display());
    }
    is_named(settings.doctor().await, &["certificate", "renew"]);
}

#[tokio::test]
async fn a_running_cluster_is_healthy_until_members_die_or_differ() {
    let source = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(3, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    cluster.until_converged().await;
    for node in &cluster.nodes {
        let (status, text) = of_running(node).await;
        assert_eq!(status, 0, "{text}");
    }
    let node = cluster.by_name_mut("n3");
    assert!(node.sigterm().await.success());
    node.with("--replicas", "3");
    node.restart().await;
    eventually("the difference is named", async || {
        let (status, text) = of_running(&cluster.nodes[0]).await;
        status == 1 && text.contains("`replicas` is 2 on n1 and 3 on n3") && text.contains("the same value")
    })
    .await;
    cluster.by_name_mut("n3").kill9();
    eventually("the dead are named", async || {
        of_running(&cluster.nodes[0]).await.1.contains("1 of 3 members is dead: n3")
    })
    .await;
}

/// The healthy kinds of cluster: settings of all nodes, and how many there are.
const HEALTHY: [(&str, usize); 10] = [
    ("replicas = 1", 1),
    ("", 2),
    ("replicas = 3", 3),
    ("expect_members = 2", 2),
    ("weight = 10", 2),
    ("key_depth = 1", 2),
    ("prefix_replicas = { \"a/\" = 1 }", 2),
    ("last_copies = \"keep\"\nhot_rate = 0", 2),
    ("host_names = [\"data.example\"]\norigin_limits = { \"\" = { concurrency = 1 } }", 2),
    ("allow = [\"a/*\"]\nscrub_interval = \"1day\"", 2),
];

#[tokio::test]
async fn healthy_clusters_of_many_kinds_give_no_false_alarm() {
    let source = tempfile::tempdir().unwrap();
    std::fs::create_dir(source.path().join("a")).unwrap();
    std::fs::write(source.path().join("a/x"), "x").unwrap();
    let looks = HEALTHY.iter().map(async |(settings, count)| {
        let config = format!("{settings}\n{QUICK}");
        let cluster = Cluster::start(*count, &config, &["--files", source.path().to_str().unwrap()]).await;
        get(cluster.nodes[0].http, "/a/x").await.unwrap();
        cluster.until_converged().await;
        let of_new = Settings::of(&cluster, "new").with("--config", cluster.folder().join("config.toml").display());
        for (status, text) in [of_running(&cluster.nodes[0]).await, of_new.doctor().await] {
            assert_eq!(status, 0, "{settings:?}: {text}");
        }
    });
    let _: Vec<()> = futures::stream::iter(looks).buffered(3).collect().await;
}

#[tokio::test]
async fn a_clock_that_is_ten_minutes_off_is_named() {
    if !Path::new("/usr/bin/faketime").exists() {
        return eprintln!("skipped: this needs faketime (Debian: apt-get install faketime)");
    }
    let source = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(2, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    for (off, words) in [("-10m", "s behind"), ("+10m", "s ahead")] {
        let wrapper = ["env", "FAKETIME_DONT_FAKE_MONOTONIC=1", "faketime", "-f", off].map(str::to_owned);
        let found = Settings::of(&cluster, "n3").doctor_by(&wrapper).await;
        is_named(found, &["the clock of n3 is", words, "NTP"]);
    }
}

#[tokio::test]
async fn limits_of_the_machine_are_named() {
    let source = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(0, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    let settings = Settings::of(&cluster, "n1");
    let after = |script: &str| ["sh", "-ec", &format!("{script}; exec \"$@\""), "sh"].map(str::to_owned);
    is_named(settings.doctor_by(&after("ulimit -n 300")).await, &["limit is 300", "ulimit -n"]);

    // With mounts that no other process sees.
    let mounts = |script: &str| [["unshare", "--mount"].map(str::to_owned).to_vec(), after(script).into()].concat();
    if !settings.command(&mounts("true"), "doctor").output().await.is_ok_and(|output| output.status.success()) {
        return eprintln!(
            "skipped in part: this needs mounts of its own, which only root can make (`unshare --mount`)"
        );
    }
    let data = cluster.folder().join("n1");
    std::fs::create_dir(&data).unwrap();
    let (data, few) = (data.display(), cluster.folder().join("few"));
    std::fs::write(&few, "4096").unwrap();
    for (script, words) in [
        (format!("mount --bind {} /proc/sys/net/core/rmem_max", few.display()), ["4096 bytes", "net.core.rmem_max"]),
        (format!("mount -t tmpfs -o ro tmpfs {data}"), ["cannot write", "--data"]),
        (
            format!("mount -t tmpfs -o nr_inodes=60 tmpfs {data}; touch $(seq -f {data}/%g 58)"),
            ["out of inodes", "--data"],
        ),
    ] {
        is_named(settings.doctor_by(&mounts(&script)).await, &words);
    }
}
