//! A member's load (pure). It is only displayed; no decision depends on it.

use serde::Serialize;

use crate::provider::Capacity;

/// The load that a member announces periodically.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Load {
    /// Its disk usage, if the provider reports it.
    pub disk: Option<Capacity>,
    /// Recent requests per minute that it served from its own copies.
    pub requests_per_minute: u64,
}

impl Load {
    /// Encodes the requests, used bytes and total bytes for gossip.
    pub(crate) fn to_text(self) -> String {
        let disk = self.disk.map(|disk| format!(" {} {}", disk.used, disk.total)).unwrap_or_default();
        format!("{}{disk}", self.requests_per_minute)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(|number| number.parse::<u64>().ok());
        let requests_per_minute = numbers.next()??;
        let disk = numbers.next().flatten().zip(numbers.next().flatten()).map(|(used, total)| Capacity { used, total });
        Some(Self { disk, requests_per_minute })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_survives_gossip() {
        for disk in [None, Some(Capacity { used: 1, total: 2 })] {
            let load = Load { disk, requests_per_minute: 7 };
            assert_eq!(Load::parse(&load.to_text()), Some(load));
        }
        assert_eq!(Load::parse("x"), None);
    }
}
