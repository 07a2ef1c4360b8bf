//! `doctor` where packets get lost between machines, each of which has a network of its own.

use std::process::Stdio;

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Child,
};

use super::{
    doctor::{Settings, is_named},
    harness::{Cluster, DEADLINE, Network, PORT, QUICK, eventually},
};

/// Settings of the node on a machine, with the node on the first one as its seed.
fn settings(cluster: &Cluster, machine: usize) -> Settings {
    let settings = Settings::of(cluster, &format!("n{machine}"))
        .with("--listen", format!("{}:{PORT}", Network::host(machine)))
        .with("--replicas", 1);
    if machine == 1 { settings } else { settings.with("--seed", format!("{}:{PORT}", Network::host(1))) }
}

/// Starts the node on a machine, and waits until it is ready.
async fn start(network: &Network, cluster: &Cluster, machine: usize) -> Child {
    let mut command = settings(cluster, machine).command(&network.on(machine), "serve");
    let mut node = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let line = BufReader::new(node.stdout.take().unwrap()).lines().next_line().await;
    assert!(line.unwrap().is_some_and(|line| line.starts_with("ready")), "n{machine} does not start");
    node
}

#[tokio::test]
async fn packets_that_get_lost_between_two_machines_are_named() {
    let Some(network) = Network::of(3) else { return };
    let source = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(0, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    let nodes = async { [start(&network, &cluster, 1).await, start(&network, &cluster, 2).await] };
    let _nodes = tokio::time::timeout(DEADLINE, nodes).await.expect("both start");
    let third = settings(&cluster, 3);
    let doctor = async || third.doctor_by(&network.on(3)).await;
    eventually("nothing is wrong", async || doctor().await.0 == 0).await;

    // One way to the seed, one way to a node that the seed knows, and a tunnel that is too narrow for QUIC.
    for (from, to) in [(3, 1), (1, 3)] {
        network.lose(from, to);
        is_named(doctor().await, &["10.77.0.1:8300: no answer", "allow UDP"]);
        network.find(from, to);
    }
    for (from, to) in [(3, 2), (2, 3)] {
        network.lose(from, to);
        is_named(doctor().await, &["n2 is alive, but", "unreachable from here", "in both directions"]);
        network.find(from, to);
    }
    network.lose_larger_than(3, 1_000);
    is_named(doctor().await, &["10.77.0.1:8300: only small packets arrive there", "MTU"]);
    network.lose_larger_than(3, 1_500);

    // The same while the node runs.
    let _third = tokio::time::timeout(DEADLINE, start(&network, &cluster, 3)).await.expect("it starts");
    eventually("nothing is wrong", async || doctor().await.0 == 0).await;
    network.lose(2, 3);
    eventually("the running node names it", async || doctor().await.1.contains("n2 is alive, but")).await;
}
