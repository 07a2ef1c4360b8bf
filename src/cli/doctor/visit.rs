//! Joins a cluster as an observer with a node's settings, to see what that node would run into.

use std::time::Duration;

use datad_gossip::{
    Node, StartError,
    admin::Obstacle,
    internal::api::{Member, Status},
    key::NodeName,
};

use super::{cluster, finding::Finding};
use crate::cli::setup::Plan;

/// The time limit for joining. Connections to unreachable machines fail sooner.
const TIMEOUT: Duration = Duration::from_secs(8);
/// How long to collect gossip after reaching a seed.
const GOSSIP_WAIT: Duration = Duration::from_secs(3);

/// Joins the cluster, collects findings or the startup error, and leaves. Returns `None` if another check covers the
/// error.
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
        // The port check reports this.
        Err(StartError::Bind { .. }) => return Ok(None),
        Err(error) => {
            let cause = if matches!(error, StartError::NameInUse(_)) { Obstacle::NameInUse } else { Obstacle::Other };
            return Err(Finding::new(format!("{:#}", anyhow::Error::from(error)), cluster::advice(cause)));
        }
    };
    plan.monitor_certificates(&node);
    let client = node.client();
    #[cfg(feature = "etcd")]
    let may_meet = plan.etcd.is_some() || !plan.config.seeds.is_empty();
    #[cfg(not(feature = "etcd"))]
    let may_meet = !plan.config.seeds.is_empty();
    if may_meet {
        let met = client.view_when(|view| view.alive().count() > 1);
        if tokio::time::timeout(TIMEOUT, met).await.is_ok() {
            tokio::time::sleep(GOSSIP_WAIT).await;
        }
    }
    let mut status = Status::from(client.status().await);
    // The visitor keeps no keys, but the node will.
    status
        .waiting_for
        .retain(|missing| !matches!(status.causes.get(missing), Some(Obstacle::NoStorage | Obstacle::Replicas)));
    // `udp_probe` tests the links from this machine, and the node that is to run here may well be down.
    let findings = client.check().await.into_iter();
    let is_own = |node: &NodeName| *node == plan.name || *node == status.node;
    let findings = findings.filter(|one| match one.kind {
        "certificate" => !status.causes.values().any(|cause| *cause == Obstacle::Certificate),
        // An earlier visit with a wrong name or key leaves these behind.
        "unresponsive" | "duplicate_name" | "cluster_key" => false,
        _ => !one.node.as_ref().is_some_and(is_own),
    });
    status.findings = Some(findings.map(Into::into).collect());
    let mut members: Vec<Member> = client.member_statuses().await.into_iter().map(Member::from).collect();
    node.shutdown().await;
    #[cfg(feature = "etcd")]
    if plan.etcd.is_some() {
        status.clocks_apart = super::clocks::compare(&members).await;
    }
    if status.node != plan.name {
        if let Some(twin) = members.iter().find(|member| member.name == plan.name && member.state == "serving") {
            status.trouble = Some(format!("a live node at {} is already called {}", twin.address, twin.name));
            status.causes.extend(status.trouble.clone().zip(Some(Obstacle::NameInUse)));
        }
        members.retain(|member| member.name != status.node && member.name != plan.name);
        status.node = plan.name.clone();
    }
    Ok(Some((status, members)))
}

/// Chooses the observer's name, if there is a safe one. With etcd, using the node's own name would delete its claims,
/// and only a cluster key can authenticate other names.
fn visitor(plan: &Plan) -> Option<NodeName> {
    #[cfg(feature = "etcd")]
    if plan.etcd.is_some() {
        let has_key = matches!(plan.credentials, datad_gossip::Credentials::ClusterKey(_));
        return has_key.then(|| NodeName::new(format!("doctor-of-{}", plan.name)).ok()).flatten();
    }
    Some(plan.name.clone())
}
