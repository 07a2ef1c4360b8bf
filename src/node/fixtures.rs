//! Real nodes for unit tests.

use std::sync::Arc;

use super::Node;
use crate::{
    config::{NodeConfig, Profile},
    key::{Key, NodeName},
    net::identity::{ClusterKey, Credentials},
    provider::Provider,
    providers::Memory,
};

pub(crate) fn config(replicas: usize) -> NodeConfig {
    NodeConfig { listen: "127.0.0.1:0".parse().unwrap(), replicas, profile: Profile::local(), ..NodeConfig::default() }
}

/// Returns a provider that has a value for every key.
pub(crate) fn any_value() -> Memory {
    Memory::new(|_: Key| async { Ok("value".into()) })
}

/// Starts the nodes `a`, `b` and so on, and waits until they know each other.
pub(crate) async fn nodes<const N: usize>(mut config: NodeConfig, providers: [impl Provider; N]) -> [Node; N] {
    let secret = Credentials::ClusterKey(ClusterKey::generate());
    let mut nodes = Vec::new();
    for (name, provider) in ('a'..).zip(providers) {
        let builder = Node::builder(NodeName::new(name.to_string()).unwrap()).config(config.clone());
        let node = builder.provider(Arc::new(provider)).credentials(secret.clone()).start().await.unwrap();
        config.seeds.push(node.address().to_string());
        nodes.push(node);
    }
    for node in &nodes {
        node.client().view_when(|view| view.ring().nodes().len() == N).await;
    }
    nodes.try_into().unwrap()
}
