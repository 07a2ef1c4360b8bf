//! Findings about what keeps nodes from joining or serving: readiness, DNS, UDP, keys, names and certificates.
//! Recent fallbacks of mirrors and pending fetches are reported in the same way.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{
    finding::{Finding, Severity},
    members::has_departed,
};
use crate::{
    core::membership::{Explained, Obstacle, SeedStatus, View},
    key::NodeName,
};

/// The most nodes that one finding names.
const NAMED_MAX: usize = 5;

/// Something that a node has noticed. This is a wire type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Concern {
    topic: Topic,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Topic {
    Starting,
    Unready,
    Dns,
    SilentSeed,
    ClusterKey,
    DuplicateName,
    CertificateExpires,
    CertificateExpired,
    CertificateRefused,
    ForeignKey,
    Fallback,
    PendingFetch,
    FailingFetch,
    AccessFile,
    /// One of a later release.
    #[serde(other)]
    Other,
}

impl Topic {
    /// Returns the severity, kind and advice of its findings.
    fn describe(self) -> (Severity, &'static str, &'static str) {
        const RENEW: &str =
            "renew the certificate, or remove an unused one from its file; if it is valid, fix the clock";
        match self {
            Self::Starting => (Severity::Pending, "unready", "wait for it to finish starting"),
            Self::Unready => (
                Severity::Error,
                "unready",
                "provide what it waits for; for members, check DNS, UDP in both directions, and the cluster key",
            ),
            Self::Dns => (Severity::Warning, "dns", "check the name server, the DNS record, and the name in --seed"),
            // A list of seeds often outlives one of its nodes.
            Self::SilentSeed => {
                (Severity::Note, "silent_seed", "start that node, allow UDP to and from it, or remove it from --seed")
            }
            Self::ClusterKey => (
                Severity::Warning,
                "cluster_key",
                "a node may have missed a key rotation: give it the others' --cluster-key-file or --tls-ca, and reload it",
            ),
            Self::ForeignKey => {
                (Severity::Note, "cluster_key", "if it should join, give it the same --cluster-key-file or --tls-ca")
            }
            Self::DuplicateName => (Severity::Warning, "duplicate_name", "give each node its own --name"),
            Self::CertificateExpires | Self::CertificateRefused => (Severity::Warning, "certificate", RENEW),
            Self::CertificateExpired => (Severity::Error, "certificate", RENEW),
            Self::Fallback => (
                Severity::Note,
                "fallback",
                "clients may have got older versions than the origin has; the log has each key",
            ),
            Self::PendingFetch => {
                (Severity::Pending, "pending_fetch", "wait for it; until then, those requests fail in an outage")
            }
            Self::FailingFetch => (
                Severity::Warning,
                "pending_fetch",
                "restore access to the origin, free disk space, or forget the key; until then, those requests fail in an outage",
            ),
            Self::AccessFile => (
                Severity::Warning,
                "access_file",
                "repair it; until then clients may be refused, and a node with an unusable file does not start",
            ),
            Self::Other => (Severity::Warning, "other", "ask that node, which runs a later release"),
        }
    }
}

impl Concern {
    pub(crate) fn new(topic: Topic, text: String) -> Self {
        Self { topic, text }
    }

    pub(crate) fn of_seed(seed: &SeedStatus) -> Option<Self> {
        let reason = seed.reason.as_ref().filter(|_| seed.cause == Some(Obstacle::Dns))?;
        Some(Self::new(Topic::Dns, format!("DNS fails for the seed {}: {reason}", seed.address)))
    }

    /// Describes a failed handshake with `address`, unless other findings cover it.
    pub(crate) fn of_handshake(view: &View, address: SocketAddr, (cause, reason): Explained) -> Option<Self> {
        let is_listed = view.members().any(|member| member.address == address);
        let member = view.members().find(|member| member.address == address && !has_departed(member));
        let peer = member.map_or_else(|| address.to_string(), |member| format!("{} at {address}", member.name));
        let (topic, text) = match cause {
            Obstacle::ClusterKey => {
                // Anyone can attempt a handshake, so only that of a member counts as a problem.
                let topic = if member.is_some() { Topic::ClusterKey } else { Topic::ForeignKey };
                (topic, format!("{peer} has another cluster key or authority"))
            }
            Obstacle::Certificate => (Topic::CertificateRefused, format!("the connection with {peer} is {reason}")),
            Obstacle::NameInUse => {
                (Topic::DuplicateName, format!("two nodes have one name: {address} cannot join, because {reason}"))
            }
            Obstacle::Timeout if !is_listed => (Topic::SilentSeed, format!("{peer} does not answer over UDP")),
            _ => return None,
        };
        Some(Self::new(topic, text))
    }
}

/// Returns one finding for each distinct concern, which names the nodes that have it.
pub(crate) fn concern_findings(reported: Vec<(NodeName, Concern)>) -> Vec<Finding> {
    let mut groups: Vec<(Concern, Vec<NodeName>)> = Vec::new();
    for (node, concern) in reported {
        match groups.iter_mut().find(|(known, _)| *known == concern) {
            Some((_, nodes)) => nodes.push(node),
            None => groups.push((concern, vec![node])),
        }
    }
    groups.iter().map(|(concern, nodes)| finding(concern, nodes)).collect()
}

fn finding(concern: &Concern, nodes: &[NodeName]) -> Finding {
    let (severity, kind, advice) = concern.topic.describe();
    let mut names = Vec::from_iter(nodes.iter().take(NAMED_MAX).map(NodeName::as_str)).join(", ");
    if nodes.len() > NAMED_MAX {
        names += &format!(" and {} more", nodes.len() - NAMED_MAX);
    }
    let node = nodes.first().filter(|_| nodes.len() == 1).cloned();
    Finding { severity, kind, node, message: format!("{names}: {}", concern.text), advice }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_concern_share_a_finding() {
        let concern = Concern::of_seed(&SeedStatus::unresolved("a:1", "no such name")).unwrap();
        let reported = (1..=7).map(|number| (NodeName::new(format!("n{number}")).unwrap(), concern.clone()));
        let [finding] = &concern_findings(reported.collect())[..] else { panic!("not one finding") };
        assert!(
            finding.message.starts_with("n1, n2, n3, n4, n5 and 2 more: DNS fails for the seed a:1"),
            "{finding:?}"
        );
    }
}
