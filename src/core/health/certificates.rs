//! Decides which certificates need to be renewed. Times are seconds since the Unix epoch.

use std::time::{Duration, UNIX_EPOCH};

use super::concerns::{Concern, Topic};

/// Three weeks. ACME clients usually renew a month ahead, so a working one causes no warning.
const NOTICE_SECONDS: u64 = 21 * 24 * 3600;

/// What a certificate is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CertificateKind {
    /// The chain that the gateway shows to its clients.
    Https,
    /// The authorities of client certificates.
    ClientCa,
    /// The chain that a node shows to other nodes.
    Peer,
    /// The authorities of other nodes.
    PeerCa,
    /// The private authorities of origins.
    OriginCa,
    /// The chain that a node shows to etcd.
    Etcd,
    /// The authorities of etcd.
    EtcdCa,
}

impl CertificateKind {
    /// Returns its label in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Https => "https",
            Self::ClientCa => "client_ca",
            Self::Peer => "peer",
            Self::PeerCa => "peer_ca",
            Self::OriginCa => "origin_ca",
            Self::Etcd => "etcd",
            Self::EtcdCa => "etcd_ca",
        }
    }

    fn subject(self) -> &'static str {
        match self {
            Self::Https => "the HTTPS certificate",
            Self::ClientCa => "a CA certificate for clients",
            Self::Peer => "the certificate for other nodes",
            Self::PeerCa => "a CA certificate for other nodes",
            Self::OriginCa => "a CA certificate for origins",
            Self::Etcd => "the certificate for etcd",
            Self::EtcdCa => "a CA certificate for etcd",
        }
    }
}

/// When the certificates of one file expire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expiries {
    pub(crate) kind: CertificateKind,
    pub(crate) times: Vec<u64>,
}

impl Expiries {
    /// A chain needs all its certificates, but a file of authorities often has unused ones.
    fn is_chain(&self) -> bool {
        matches!(self.kind, CertificateKind::Https | CertificateKind::Peer | CertificateKind::Etcd)
    }

    /// Returns the earliest time that matters. An authority that expired long ago does not, if there is a newer one.
    pub(crate) fn earliest(&self, now: u64) -> Option<u64> {
        let times = self.times.iter().copied();
        times.clone().filter(|time| self.is_chain() || time + NOTICE_SECONDS > now).min().or(times.max())
    }

    /// Describes a certificate that has expired, or will within three weeks.
    pub(crate) fn warning(&self, now: u64) -> Option<String> {
        let time = self.earliest(now).filter(|time| *time <= now + NOTICE_SECONDS)?;
        let verb = if time < now { "has expired" } else { "expires" };
        let date = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time));
        Some(format!("{} {verb} on {date}", self.kind.subject()))
    }

    pub(crate) fn concern(&self, now: u64) -> Option<Concern> {
        let end = if self.is_chain() { self.times.iter().min()? } else { self.times.iter().max()? };
        let topic = if *end < now { Topic::CertificateExpired } else { Topic::CertificateExpires };
        Some(Concern::new(topic, self.warning(now)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_begins_three_weeks_ahead_and_skips_authorities_that_were_replaced() {
        const DAY: u64 = 24 * 3600;
        let warning = |kind, day| Expiries { kind, times: vec![400 * DAY, 30 * DAY] }.warning(day * DAY);
        assert_eq!(warning(CertificateKind::Https, 8), None);
        assert_eq!(
            warning(CertificateKind::Https, 9).unwrap(),
            "the HTTPS certificate expires on 1970-01-31T00:00:00Z"
        );
        assert!(warning(CertificateKind::Https, 100).unwrap().contains("has expired"));
        assert!(warning(CertificateKind::OriginCa, 31).unwrap().contains("has expired"));
        assert_eq!(warning(CertificateKind::OriginCa, 100), None);
        assert!(warning(CertificateKind::OriginCa, 500).unwrap().contains("has expired on 1971"));
    }
}
