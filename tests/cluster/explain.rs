//! The explanation of why a key is where it is, and the forecast of a change of the members.

use datad_gossip::{
    Client,
    admin::{Condition, Explanation, HoldingState, IntendedAction},
    internal::placement::Change,
};

use crate::common::{Cluster, DEADLINE, eventually, fetch, key, name, quick};

async fn explained(client: &Client, text: &str, what: &str, as_hoped: impl Fn(&Explanation) -> bool) -> Explanation {
    let last = std::cell::RefCell::new(None);
    eventually(what, || async {
        let explanation = client.explain(&key(text)).await;
        let good = as_hoped(&explanation);
        *last.borrow_mut() = Some(explanation);
        good
    })
    .await;
    last.into_inner().unwrap()
}

#[tokio::test]
async fn owners_holders_and_intentions_are_explained_by_any_node() {
    let mut config = quick();
    config.replicas = 2;
    config.repair_delay = std::time::Duration::from_secs(3_600);
    let mut cluster = Cluster::with_config(3, config).await;
    cluster.upstream.put("k", "value");
    fetch(&cluster.any(), "k").await.unwrap();
    cluster.until_replicated("k", 2).await;
    let owners = cluster.any().locate(&key("k")).owners;
    for member in cluster.members.values() {
        let at_rest = |found: &Explanation| {
            found.silent.is_empty() && found.nodes.iter().all(|node| node.intention.action == IntendedAction::Nothing)
        };
        let found = explained(&member.node.client(), "k", "there is nothing to do", at_rest).await;
        assert_eq!((found.replicas, found.replicas_from), (2, "default"));
        let places: Vec<_> = found.places.iter().map(|place| (place.node.clone(), place.owner)).collect();
        assert_eq!(places, owners.iter().map(|owner| (owner.clone(), true)).collect::<Vec<_>>());
        for owner in &owners {
            let insight = found.nodes.iter().find(|insight| insight.node == *owner).unwrap();
            let data = insight.data.as_ref().unwrap();
            assert_eq!(data.bytes, Some(5));
            assert_eq!(data.version, found.nodes.iter().find_map(|node| node.data.as_ref()?.version.clone()));
        }
        assert!(found.nodes.iter().any(|node| node.node == *member.node.name()), "the node that is asked answers too");
    }

    let doomed = owners[0].clone();
    let memory = cluster.kill(doomed.as_str());
    let says = |found: &Explanation| found.places[0].why.contains("repair delay");
    let found = explained(&cluster.any(), "k", "the dead owner keeps its place", says).await;
    assert!(found.places[0].owner && found.places[0].node == doomed);
    assert!(found.nodes.iter().all(|node| node.node != doomed));
    drop(memory);
}

#[tokio::test]
async fn a_node_that_may_not_copy_yet_reports_what_it_waits_for() {
    let mut config = quick();
    config.replicas = 1;
    let mut cluster = Cluster::with_config(1, config).await;
    for number in 0..40 {
        cluster.upstream.put(&format!("k{number}"), "value");
        fetch(&cluster.any(), &format!("k{number}")).await.unwrap();
    }
    let memory = cluster.upstream.memory();
    memory.limit(Some(0));
    cluster.add("n2", memory).await;
    let full = |view: &datad_gossip::View| view.member(&name("n2")).is_some_and(|member| !member.accepting);
    tokio::time::timeout(DEADLINE, cluster.any().view_when(full)).await.unwrap();
    let passed_over = |found: &Explanation| found.places.len() == 2 && found.places[0].why.starts_with("full");
    // The full node comes first on the ring for about half of the keys.
    eventually("it is skipped for some key", || async {
        let mut found = false;
        for number in 0..40 {
            let explanation = cluster.any().explain(&key(&format!("k{number}"))).await;
            found |= passed_over(&explanation) && !explanation.places[0].owner && explanation.places[1].owner;
        }
        found
    })
    .await;
}

#[tokio::test]
async fn a_plan_has_keys_and_bytes_and_moves_nothing() {
    let cluster = Cluster::start(3).await;
    for number in 0..30 {
        cluster.upstream.put(&format!("k{number}"), "ten bytes.");
        fetch(&cluster.any(), &format!("k{number}")).await.unwrap();
    }
    for number in 0..30 {
        cluster.until_replicated(&format!("k{number}"), 2).await;
    }
    let copied: u64 = cluster.members.values().map(|member| member.memory.peer_copies()).sum();
    let client = cluster.client("n2");
    let without = Change { without: vec![name("n1")], ..Change::default() };
    let found = client.forecast(&without).await.unwrap();
    assert_eq!((found.keys, found.sampled), (30, found.keys_moved));
    assert!(found.copies > 0 && found.bytes == Some(10 * found.copies), "{found:?}");
    let gone = found.nodes.iter().find(|node| node.node == "n1").unwrap();
    assert_eq!((gone.owned_then, gone.lost, gone.bytes_gained), (0, found.copies, Some(0)));
    let unknown = Change { without: vec![name("n9")], ..Change::default() };
    assert!(client.forecast(&unknown).await.unwrap_err().to_string().contains("n9"));
    let after: u64 = cluster.members.values().map(|member| member.memory.peer_copies()).sum();
    assert_eq!(copied, after, "a plan moves nothing");
}

#[tokio::test]
async fn keys_that_failed_are_listed_with_what_the_nodes_say_and_others_are_not() {
    let cluster = Cluster::start(2).await;
    cluster.upstream.put("good", "value");
    fetch(&cluster.any(), "good").await.unwrap();
    cluster.upstream.set_down(true);
    fetch(&cluster.any(), "bad").await.unwrap_err();
    let failed = Condition::On(HoldingState::Failed);
    eventually("the failure is known everywhere", || async {
        let listed = cluster.client("n1").keys_that_are(failed, "", 10, true).await;
        listed.iter().map(|one| one.key.as_str()).eq(["bad"])
            && listed[0].reason.as_ref().is_some_and(|reason| reason.contains("failing for"))
    })
    .await;
    assert_eq!(cluster.any().keys_that_are(failed, "g", 10, false).await, []);
    assert_eq!(cluster.any().keys_that_are(Condition::Hot, "", 10, false).await, []);
}
