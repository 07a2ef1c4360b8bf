//! Visits a cluster as a node with certain settings would join it, but without keeping any key.

use std::time::Duration;

use datad_gossip::{
    Node, StartError,
    api::{Member, Status},
    key::NodeName,
};

use super::{cluster, finding::Finding};
use crate::cli::setup::Plan;

/// How long the cluster may take to answer. Connections to machines that do not answer fail sooner.
const TIMEOUT: Duration = Duration::from_secs(8);
/// How long clocks and members are listened to once a seed has answered.
const LISTENING: Duration = Duration::from_secs(3);

/// What a node with these settings would find, or why it could not start; `None` if that is known already. Leaves the
/// cluster again.
pub(super) async fn visit(plan: &Plan) -> Result<Option<(Status, Vec<Member>)>, Finding> {
    #[cfg(feature = "etcd")]
    for url in plan.etcd.iter().flat_map(|etcd| &etcd.endpoints) {
        if let Some(wrong) = super::machine::reach("etcd at", url).await {
            return Err(wrong);
        }
    }
    let Some(name) = visitor(plan) else { return Ok(None) };
    let builder = Node::builder(name).config(plan.config.clone()).credentials(plan.credentials.clone());
    #[cfg(feature = "etcd")]
    let builder = match &plan.etcd {
        Some(etcd) => builder.etcd(etcd.clone()),
        None => builder,
    };
    let node = match builder.launch().await {
        Ok(node) => node,
        // The look at the ports names it.
        Err(StartError::Bind { .. }) => return Ok(None),
        Err(error) => {
            let error = format!("{:#}", anyhow::Error::from(error));
            return Err(Finding::new(error.clone(), cluster::advice(&error)));
        }
    };
    let client = node.client();
    #[cfg(feature = "etcd")]
    let may_meet = plan.etcd.is_some() || !plan.config.seeds.is_empty();
    #[cfg(not(feature = "etcd"))]
    let may_meet = !plan.config.seeds.is_empty();
    if may_meet {
        let met = client.view_when(|view| view.alive().count() > 1);
        if tokio::time::timeout(TIMEOUT, met).await.is_ok() {
            tokio::time::sleep(LISTENING).await;
        }
    }
    let mut status = Status::from(client.status().await);
    // The visitor keeps no keys, but the node will.
    status.waiting_for.retain(|missing| !missing.contains("keeps keys") && !missing.contains("take keys"));
    let mut members: Vec<Member> = client.member_statuses().await.into_iter().map(Member::from).collect();
    node.shutdown().await;
    #[cfg(feature = "etcd")]
    if plan.etcd.is_some() {
        status.clocks_apart = super::clocks::compare(&members).await;
    }
    if status.node != plan.name {
        if let Some(twin) = members.iter().find(|member| member.name == plan.name && member.state == "serving") {
            status.trouble = Some(format!("a live node at {} is already called {}", twin.address, twin.name));
        }
        members.retain(|member| member.name != status.node && member.name != plan.name);
        status.node = plan.name.clone();
    }
    Ok(Some((status, members)))
}

/// The name with which to visit the cluster; `None` if that is not possible. In etcd, a visitor of the node's own name would
/// delete the claims of the node, and only a cluster key proves other names.
fn visitor(plan: &Plan) -> Option<NodeName> {
    #[cfg(feature = "etcd")]
    if plan.etcd.is_some() {
        let has_key = matches!(plan.credentials, datad_gossip::Credentials::ClusterKey(_));
        return has_key.then(|| NodeName::new(format!("doctor-of-{}", plan.name)).ok()).flatten();
    }
    Some(plan.name.clone())
}
