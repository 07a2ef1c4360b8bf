//! What a cluster did, in a file that the simulator replays.

use std::{collections::BTreeMap, process::Stdio, time::Duration};

use datad_gossip::internal::api::Recorded;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use super::harness::{Cluster, DEADLINE, QUICK, Upstream, command, eventually, get};

const KEYS: usize = 90;

/// With `LONG_RECORDING`, the recording stays in that file.
#[tokio::test]
async fn a_recording_has_all_requests_and_absences_and_no_name_of_a_key() {
    let upstream = Upstream::start().await;
    upstream.set_delay(Duration::from_millis(1_200));
    (0..KEYS).for_each(|key| upstream.put_file(&format!("secret/{key}"), vec![b'x'; 100 * key + 1], "text/plain"));
    let mut cluster = Cluster::start(3, QUICK, &["--files", &upstream.files_url()]).await;
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.http).collect();
    let ask = async |keys: std::ops::Range<usize>, nodes: &[usize]| {
        let one = async |key: usize| get(ports[nodes[key % nodes.len()]], &format!("/secret/{key}")).await;
        for answer in futures::future::join_all(keys.map(one)).await {
            assert!(answer.unwrap().status.is_success());
        }
    };
    ask(0..KEYS / 3, &[0, 1, 2]).await;
    cluster.until_converged().await;

    let file = std::env::var_os("LONG_RECORDING").map_or_else(|| cluster.folder().join("day.jsonl"), Into::into);
    let mut record = Command::new(command());
    record.args(["record", "--at", &format!("http://127.0.0.1:{}", ports[0])]).arg(&file);
    let mut record = record.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut words = BufReader::new(record.stderr.take().unwrap()).lines();
    assert!(words.next_line().await.unwrap().unwrap().contains("Ctrl-C"));
    let lines = || -> Vec<Recorded> {
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(!text.contains("secret"), "{text}");
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    };
    let count = |kind: &str| lines().iter().filter(|line| name(line) == kind).count();
    eventually("all nodes tell of their requests", async || count("reached") == 3).await;

    ask(0..KEYS, &[0, 1, 2]).await;
    cluster.until_converged().await;
    cluster.nodes[2].kill9();
    ask(0..KEYS, &[0, 1]).await;
    cluster.until_members_are(2).await;
    cluster.nodes[0].until_ready().await;
    cluster.until_converged().await;
    cluster.nodes[2].restart().await;
    eventually("the node that is back tells again", async || count("reached") == 4).await;
    cluster.until_converged().await;
    eventually("all requests are written", async || count("answered") == 2 * KEYS).await;
    eventually("all fetches are written", async || count("fetched") == KEYS - KEYS / 3).await;

    kill_process(Pid::from_raw(record.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
    assert!(tokio::time::timeout(DEADLINE, record.wait()).await.unwrap().unwrap().success());
    let last = words.next_line().await.unwrap().unwrap();
    assert!(last.contains(&format!("{} requests", 2 * KEYS)) && last.contains("datad-sim run"), "{last}");
    let lines = lines();
    let Recorded::Began { nodes, keys, settings } = &lines[0] else { panic!("{:?}", lines[0]) };
    assert_eq!((nodes.len(), *keys, settings.replicas, settings.repair_delay.as_secs()), (3, KEYS / 3, 2, 3));
    let sizes: BTreeMap<usize, u64> = lines.iter().filter_map(size).collect();
    assert_eq!(sizes.values().sum::<u64>(), (0..KEYS as u64).map(|key| 100 * key + 1).sum::<u64>());
    let lost = lines.iter().any(|line| matches!(line, Recorded::Lost { node, .. } if node.as_str() == "n3"));
    assert!(lost && matches!(lines.last(), Some(Recorded::Ended { .. })));
}

/// The kind of a line, or of its event.
fn name(line: &Recorded) -> &str {
    match line {
        Recorded::Answered { .. } => "answered",
        Recorded::Event { event, .. } => event,
        Recorded::Reached { .. } => "reached",
        _ => "",
    }
}

fn size(line: &Recorded) -> Option<(usize, u64)> {
    match line {
        Recorded::Answered { key, bytes, .. } => Some((*key, (*bytes)?)),
        _ => None,
    }
}
