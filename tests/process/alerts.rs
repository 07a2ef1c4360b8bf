//! Each alert of `ops/alerts.yml` fires in a real Prometheus when real nodes have the trouble that it names, and ends
//! with the trouble.

use std::{
    collections::{HashMap, hash_map::Entry},
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{net::UdpSocket, task::JoinSet, time::timeout};

use super::{
    damage::{content, contents, rot},
    full::SmallDisk,
    harness::{Cluster, Load, QUICK, Serve, Upstream, eventually, get},
    monitoring::Prometheus,
};

#[test]
fn each_alert_is_tried_here() {
    let alerts = include_str!("../../ops/alerts.yml");
    let tests = concat!(include_str!("alerts.rs"), include_str!("observing.rs"));
    let names: Vec<&str> = alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(names.len() > 10);
    for name in names {
        assert!(tests.contains(&format!("\"{name}\"")), "{name} is not tried");
    }
}

async fn until_all(prometheus: &Prometheus, alerts: &[&str], fire: bool) {
    for alert in alerts {
        prometheus.until_alert(alert, fire).await;
    }
}

#[tokio::test]
async fn nodes_and_origins_that_are_down() {
    let upstream = Upstream::start().await;
    for number in 0..20 {
        upstream.put_file(&format!("file{number}"), "content", "text/plain");
    }
    let config = format!("{QUICK}mass_failure_share = 0.4\nmass_failure_pause = \"10s\"\n");
    let mut cluster = Cluster::start(4, &config, &["--files", &upstream.files_url()]).await;
    let door = cluster.by_name("n1").http;
    for number in 0..10 {
        get(door, &format!("/file{number}")).await.unwrap();
    }
    cluster.until_converged().await;
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    prometheus.until_scraped(4).await;
    assert!(prometheus.query("ALERTS").await.is_empty());

    let lost = ["n2", "n3", "n4"];
    lost.iter().for_each(|name| cluster.by_name_mut(name).kill9());
    upstream.set_down(true);
    let alerts = [
        "DatadRepairsPaused",
        "DatadNodeDown",
        "DatadUnderReplicated",
        "DatadErrors",
        "DatadOriginFails",
        "DatadOriginProblem",
    ];
    for alert in alerts {
        for number in 10..20 {
            let _ = get(door, &format!("/file{number}")).await;
        }
        prometheus.until_alert(alert, true).await;
    }
    upstream.set_down(false);
    lost.iter().for_each(|name| cluster.by_name_mut(name).start());
    until_all(&prometheus, &alerts, false).await;
}

/// The library that changes the clock of a program.
pub(crate) fn faketime() -> Option<String> {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1", std::env::consts::ARCH);
    let is_there = std::path::Path::new(&library).exists();
    if !is_there {
        eprintln!("skipped: this needs faketime (Debian: apt-get install faketime)");
    }
    is_there.then_some(library)
}

#[tokio::test]
async fn nodes_that_disagree_or_wait_for_their_operator() {
    let Some(clock) = faketime() else { return };
    let source = tempfile::tempdir().unwrap();
    let mut expired = rcgen::CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let authority = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&authority, expired.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()).unwrap();
    let other = |node: &mut Serve| {
        if node.name == "n2" {
            node.with("--origin-ca", authority.path().to_str().unwrap());
            node.with("--replicas", "3");
            node.with_variable("LD_PRELOAD", &clock);
            node.with_variable("FAKETIME", "+600s");
            node.with_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
    };
    let mut cluster = Cluster::start_with(2, QUICK, &["--files", source.path().to_str().unwrap()], other).await;
    let mut lonely = cluster.node("n3");
    lonely.without_seeds();
    lonely.with("--expect-members", "3");
    lonely.start();
    cluster.nodes.push(lonely);
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    let alerts = ["DatadSettingsDiffer", "DatadClocksApart", "DatadWaiting", "DatadSplit", "DatadCertificateExpires"];
    until_all(&prometheus, &alerts, true).await;

    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    for name in ["n2", "n3"] {
        cluster.by_name_mut(name).kill9();
    }
    let n2 = cluster.by_name_mut("n2");
    n2.without("--replicas");
    n2.without("--origin-ca");
    n2.with_variable("FAKETIME", "+0s");
    n2.start();
    let n3 = cluster.by_name_mut("n3");
    n3.add_seeds(&ports[..1]);
    n3.start();
    until_all(&prometheus, &alerts, false).await;
}

#[tokio::test]
async fn disks_that_fill_up_or_rot() {
    let Some(disk) = SmallDisk::mount() else { return };
    let upstream = Upstream::start().await;
    let bytes = content(1_300_000, 1);
    upstream.put_file("a", bytes.clone(), "text/plain");
    let path = disk.path().to_owned();
    let on_it = move |node: &mut Serve| {
        node.use_data(&path);
        node.with("--disk-high", "0.9");
        node.with("--disk-low", "0.7");
    };
    let cluster = Cluster::start_with(1, QUICK, &["--files", &upstream.files_url()], on_it).await;
    let node = &cluster.nodes[0];
    assert!(get(node.http, "/a").await.unwrap().body == bytes);
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    prometheus.until_scraped(1).await;
    eventually("the disk is measured", async || !prometheus.query("datad_disk_used_bytes > 0").await.is_empty()).await;

    rot(&contents(node)[0], 0);
    assert!(get(node.http, "/a").await.unwrap().body == bytes);
    prometheus.until_alert("DatadDamagedData", true).await;
    disk.fill_but(64);
    eventually("the disk is full", async || !prometheus.query("datad_full > 0").await.is_empty()).await;
    prometheus.until_alert("DatadDamagedData", false).await;
    assert!(prometheus.query(r#"ALERTS{alertname=~"DatadDisk.*"}"#).await.is_empty());
}

#[tokio::test]
async fn requests_that_are_slow() {
    let upstream = Upstream::start().await;
    upstream.set_delay(Duration::from_millis(2_100));
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let (node, prometheus) = (&cluster.nodes[0], Prometheus::start(cluster.folder(), &cluster));
    let mut clients = JoinSet::new();
    let load = async {
        for number in 0..u32::MAX {
            upstream.put_file(&format!("file{number}"), "content", "text/plain");
            let port = node.http;
            clients.spawn(async move { get(port, &format!("/file{number}")).await });
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let reported = async {
        prometheus.until_alert("DatadSlowRequests", true).await;
        let finding = "waited over 2 s, mostly for a fetch";
        eventually("it is a finding", async || node.ask(&["status"]).await.unwrap().contains(finding)).await;
    };
    tokio::select! {
        () = load => unreachable!("the load outlasts the test"),
        () = reported => {}
    }
    prometheus.until_alert("DatadSlowRequests", false).await;
}

#[tokio::test]
async fn disks_that_lose_data_are_too_small_or_turn_read_only() {
    let Some(disk) = SmallDisk::mount() else { return };
    let upstream = Upstream::start().await;
    for (name, bytes) in [("a", 10), ("b", 10), ("large", 33 << 20)] {
        upstream.put_file(name, vec![0; bytes], "text/plain");
    }
    let on_it = |node: &mut Serve| node.use_data(disk.path());
    let cluster = Cluster::start_with(1, QUICK, &["--files", &upstream.files_url()], on_it).await;
    let node = &cluster.nodes[0];
    get(node.http, "/a").await.unwrap();
    cluster.until_held("a", 1).await;
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    prometheus.until_scraped(1).await;
    let run = |program: &str, arguments: &[&str]| {
        assert!(Command::new(program).args(arguments).arg(disk.path()).status().unwrap().success());
    };

    node.kept().into_iter().for_each(|(path, ..)| std::fs::remove_file(path).unwrap());
    prometheus.until_alert("DatadVanishedData", true).await;
    assert_eq!(get(node.http, "/large").await.unwrap().status, 200, "it streams from the origin");
    prometheus.until_alert("DatadDiskTooSmall", true).await;
    run("mount", &["-o", "remount,size=64m"]);
    run("mount", &["--bind", "-o", "ro", disk.path().to_str().unwrap()]);
    let _ = get(node.http, "/b").await;
    prometheus.until_alert("DatadDegraded", true).await;
    let error = node.ask(&["wait", "--timeout", "2s"]).await.unwrap_err();
    for text in [error, node.ask(&["status"]).await.unwrap(), node.ask(&["members"]).await.unwrap()] {
        assert!(text.contains("n1 is degraded: "), "{text}");
    }
    run("umount", &["--lazy"]);
    until_all(&prometheus, &["DatadVanishedData", "DatadDiskTooSmall", "DatadDegraded"], false).await;
}

#[tokio::test]
async fn updates_that_wait_for_an_updater() {
    let upstream = Upstream::start().await;
    for number in 0..8 {
        upstream.put_file(&format!("file{number}"), "content", "text/plain");
    }
    let one = |node: &mut Serve| node.with("--updaters", "1");
    let cluster = Cluster::start_with(1, QUICK, &["--files", &upstream.files_url()], one).await;
    let (prometheus, door) = (Prometheus::start(cluster.folder(), &cluster), cluster.nodes[0].http);
    prometheus.until_scraped(1).await;
    upstream.set_delay(Duration::from_secs(2));
    let mut requests = JoinSet::new();
    for number in 0..8 {
        requests.spawn(async move { get(door, &format!("/file{number}")).await });
    }
    prometheus.until_alert("DatadUpdatesWait", true).await;
    upstream.set_delay(Duration::ZERO);
    prometheus.until_alert("DatadUpdatesWait", false).await;
    requests.join_all().await;
}

/// Passes datagrams on to a node, and from it back to each sender. Loses one in `loses`; none if that is 0.
struct Link {
    port: u16,
    loses: Arc<AtomicUsize>,
    _tasks: JoinSet<()>,
}

impl Link {
    async fn to(node: u16) -> Self {
        let door = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let (port, loses) = (door.local_addr().unwrap().port(), Arc::new(AtomicUsize::new(0)));
        let (mut tasks, chance) = (JoinSet::new(), loses.clone());
        tasks.spawn(async move {
            let (mut backs, mut senders, mut seen) = (JoinSet::new(), HashMap::<_, Arc<UdpSocket>>::new(), 0usize);
            let mut datagram = vec![0; 65_536];
            while let Ok((length, sender)) = door.recv_from(&mut datagram).await {
                seen += 1;
                let one_in = chance.load(Ordering::Relaxed);
                if one_in > 0 && seen.is_multiple_of(one_in) {
                    continue;
                }
                let socket = match senders.entry(sender) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
                        socket.connect(("127.0.0.1", node)).await.unwrap();
                        backs.spawn(pass_back(socket.clone(), door.clone(), sender));
                        new.insert(socket)
                    }
                };
                let _ = socket.send(&datagram[..length]).await;
            }
        });
        Self { port, loses, _tasks: tasks }
    }

    fn lose_one_in(&self, number: usize) {
        self.loses.store(number, Ordering::Relaxed);
    }
}

async fn pass_back(from: Arc<UdpSocket>, through: Arc<UdpSocket>, to: SocketAddr) {
    let mut datagram = vec![0; 65_536];
    loop {
        // Nothing may listen there for a while.
        if let Ok(length) = from.recv(&mut datagram).await {
            let _ = through.send_to(&datagram[..length], to).await;
        }
    }
}

#[tokio::test]
async fn two_nodes_that_cannot_reach_each_other() {
    let upstream = Upstream::start().await;
    let (mut cluster, mut links) = (Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await, Vec::new());
    // Both connect to n1, but accept no connections.
    for name in ["n2", "n3"] {
        let mut node = cluster.node(name);
        let link = Link::to(node.port).await;
        link.lose_one_in(1);
        node.without_seeds();
        node.add_seeds(&[cluster.nodes[0].port]);
        node.with("--advertise", &format!("127.0.0.1:{}", link.port));
        node.restart().await;
        cluster.nodes.push(node);
        links.push(link);
    }
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    prometheus.until_alert("DatadPeerUnreachable", true).await;
    let is_named = async || cluster.nodes[0].ask(&["status"]).await.unwrap().contains("n2 cannot reach n3");
    eventually("the third node names the link", is_named).await;
    links.iter().for_each(|link| link.lose_one_in(0));
    prometheus.until_alert("DatadPeerUnreachable", false).await;
}

#[tokio::test]
async fn packets_that_get_lost() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", content(200_000, 1), "text/plain");
    let mut cluster = Cluster::start(1, &format!("{QUICK}replicas = 1\n"), &["--files", &upstream.files_url()]).await;
    let mut second = cluster.node("n2");
    let (to_first, to_second) = (Link::to(cluster.nodes[0].port).await, Link::to(second.port).await);
    second.without_seeds();
    second.add_seeds(&[to_first.port]);
    second.with("--advertise", &format!("127.0.0.1:{}", to_second.port));
    second.restart().await;
    cluster.nodes.push(second);
    cluster.until_members_are(2).await;
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    prometheus.until_scraped(2).await;
    let doors = [cluster.nodes[0].http, cluster.nodes[1].http];
    let load = Load::start(2, move |number| async move { get(doors[number % 2], "/a").await.map(drop) });
    [&to_first, &to_second].iter().for_each(|link| link.lose_one_in(5));
    prometheus.until_alert("DatadLossyLink", true).await;
    [&to_first, &to_second].iter().for_each(|link| link.lose_one_in(0));
    prometheus.until_alert("DatadLossyLink", false).await;
    load.finish().await;
}

/// A node that lost its disk, and whose clock was set back, begins again with an incarnation that the others accept.
#[tokio::test]
async fn an_actor_that_fails() {
    let source = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(1, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    let (mut second, link) = (cluster.node("n2"), Link::to(cluster.nodes[0].port).await);
    second.without_seeds();
    second.add_seeds(&[link.port]);
    let Some(clock) = faketime() else { return };
    second.with_variable("LD_PRELOAD", &clock);
    second.with_variable("FAKETIME", "+3600s");
    second.with_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    second.restart().await;
    cluster.nodes.push(second);
    cluster.until_members_are(2).await;

    link.lose_one_in(1);
    let second = cluster.by_name_mut("n2");
    second.kill9();
    std::fs::remove_dir_all(&second.data).unwrap();
    second.with_variable("FAKETIME", "+0s");
    second.start();
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    prometheus.until_scraped(2).await;
    link.lose_one_in(0);
    prometheus.until_alert("DatadActorFails", true).await;
    cluster.until_members_are(2).await;
    prometheus.until_alert("DatadActorFails", false).await;
}

/// A thread of a node that is stopped while it works, until this is dropped.
struct Stopped(Child);

impl Stopped {
    fn of(node: &Serve) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/process/stop_thread.py");
        let mut command = Command::new("python3");
        command.arg(script).arg(node.pid().to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("python3 is installed");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "stopped\n");
        Self(child)
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn a_thread_that_does_not_go_on() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", "content", "text/plain");
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let (prometheus, node) = (Prometheus::start(cluster.folder(), &cluster), &cluster.nodes[0]);
    prometheus.until_scraped(1).await;
    let door = node.http;
    // What the stopped thread has taken on gets no answer.
    let load = Load::start(8, move |_| async move {
        let _ = timeout(Duration::from_secs(1), get(door, "/a")).await;
        Ok(())
    });
    load.until_more(100).await;
    let stopped = Stopped::of(node);
    prometheus.until_alert("DatadStuckThread", true).await;
    drop(stopped);
    prometheus.until_alert("DatadStuckThread", false).await;
    load.finish().await;
}
