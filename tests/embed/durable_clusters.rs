//! Several clusters on one store.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use datad_gossip::{
    CallError, ClusterKey, Credentials, Node,
    config::{NodeConfig, Profile},
    durable,
    durable_actors::{Context, MemoryStore},
};
use serde::{Deserialize, Serialize};

use crate::common::{eventually, name};

/// The timers that one node has run.
type Renewals = Arc<AtomicU64>;

#[derive(Default, Serialize, Deserialize)]
struct Subscription;

#[durable(name = "subscription", id = u64)]
impl Subscription {
    async fn start(&self, context: &Context) -> anyhow::Result<()> {
        Ok(context.timer::<Self>("renew", Duration::from_millis(500)).renew()?)
    }

    async fn renew(&self, context: &Context) -> anyhow::Result<()> {
        context.resource::<Renewals>()?.fetch_add(1, SeqCst);
        Ok(())
    }
}

/// Starts a node that knows no other one.
async fn start(store: &MemoryStore, cluster: &str, keys: &[&ClusterKey]) -> (Node, Renewals) {
    let key = ClusterKey::parse(&Vec::from_iter(keys.iter().map(|key| key.to_text())).join("\n")).unwrap();
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let config =
        NodeConfig { listen, cluster: Some(cluster.to_owned()), profile: Profile::local(), ..NodeConfig::default() };
    let renewals = Renewals::default();
    let node = Node::builder(name("node")).config(config).credentials(Credentials::ClusterKey(key));
    (node.durable::<Subscription>(store.clone()).resource(renewals.clone()).start().await.unwrap(), renewals)
}

async fn subscribe(node: &Node, id: u64) -> Result<(), CallError> {
    Subscription::at(&node.client(), &id).start().await
}

async fn is_excluded(node: &Node) -> bool {
    let findings = node.client().check().await;
    !node.client().is_ready()
        && findings.iter().any(|it| it.message.contains("named production, has used this store for longer"))
}

#[tokio::test]
async fn a_junior_cluster_runs_no_timer_also_while_the_senior_one_restarts_with_a_rotated_key() {
    let store = MemoryStore::default();
    let [old, new, other] = [(); 3].map(|()| ClusterKey::generate());
    let (production, _) = start(&store, "production", &[&old]).await;
    subscribe(&production, 0).await.unwrap();
    let juniors = [start(&store, "staging", &[&old]).await, start(&store, "production", &[&other]).await];
    for (junior, _) in &juniors {
        eventually("it says why", || is_excluded(junior)).await;
        assert!(matches!(subscribe(junior, 1).await, Err(CallError::NotApplied(text)) if text.contains("production")));
    }
    subscribe(&production, 1).await.unwrap();
    production.shutdown().await;
    for keys in [&[&old, &new][..], &[&new]] {
        let (production, renewals) = start(&store, "production", keys).await;
        let (partitioned, other_renewals) = start(&store, "production", keys).await;
        subscribe(&partitioned, 2).await.unwrap();
        eventually("the timer runs", || async { renewals.load(SeqCst) + other_renewals.load(SeqCst) > 0 }).await;
        tokio::join!(production.shutdown(), partitioned.shutdown());
    }
    assert!(juniors.iter().all(|(junior, renewals)| !junior.client().is_ready() && renewals.load(SeqCst) == 0));
}

#[tokio::test]
async fn a_cluster_replaces_a_stopped_one_and_yields_when_that_returns() {
    let store = MemoryStore::default();
    let key = ClusterKey::generate();
    let (production, _) = start(&store, "production", &[&key]).await;
    subscribe(&production, 0).await.unwrap();
    production.shutdown().await;
    let (successor, _) = start(&store, "successor", &[&key]).await;
    subscribe(&successor, 1).await.unwrap();
    successor.ready().await.unwrap();
    let (production, _) = start(&store, "production", &[&key]).await;
    subscribe(&production, 2).await.unwrap();
    eventually("the successor yields", || is_excluded(&successor)).await;
}

#[derive(Default, Serialize, Deserialize)]
struct Invoice;

#[durable(name = "invoice", id = ())]
impl Invoice {
    async fn read(&self) {}
}

#[tokio::test]
async fn the_senior_cluster_hosts_a_type_that_the_junior_one_had_first() {
    let store = MemoryStore::default();
    let key = ClusterKey::generate();
    let (production, _) = start(&store, "production", &[&key]).await;
    subscribe(&production, 0).await.unwrap();
    let with_invoices = async |cluster: &str| {
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let config =
            NodeConfig { listen, cluster: Some(cluster.into()), profile: Profile::local(), ..NodeConfig::default() };
        let node = Node::builder(name("node")).config(config).credentials(Credentials::ClusterKey(key.clone()));
        let node = node.durable::<Invoice>(store.clone()).start().await.unwrap();
        Invoice::at(&node.client(), &()).read().await.unwrap();
        node
    };
    let staging = with_invoices("staging").await;
    let _production = with_invoices("production").await;
    eventually("staging yields", || is_excluded(&staging)).await;
}
