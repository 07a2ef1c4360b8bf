//! A member's load (pure).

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
    /// Whether it is short of space. Each change is announced at once.
    #[serde(skip)]
    pub(crate) is_crowded: Option<bool>,
}

impl Load {
    /// Returns whether the member can take keys without evicting any.
    pub(crate) fn has_space(self, disk_low: f64) -> bool {
        !self.is_crowded.unwrap_or_else(|| self.disk.is_some_and(|disk| disk.share() >= disk_low))
    }

    /// Encodes the requests, used bytes, total bytes and crowding for gossip.
    pub(crate) fn to_text(self) -> String {
        let numbers =
            [self.disk.map(|disk| disk.used), self.disk.map(|disk| disk.total), self.is_crowded.map(u64::from)];
        let numbers = numbers.map(|number| number.map_or("-".to_owned(), |number| number.to_string()));
        format!("{} {}", self.requests_per_minute, numbers.join(" ")).trim_end_matches(" -").to_owned()
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(|number| number.parse::<u64>().ok());
        let requests_per_minute = numbers.next()??;
        let disk = numbers.next().flatten().zip(numbers.next().flatten()).map(|(used, total)| Capacity { used, total });
        Some(Self { disk, requests_per_minute, is_crowded: numbers.next().flatten().map(|flag| flag > 0) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_survives_gossip() {
        for disk in [None, Some(Capacity { used: 1, total: 2 })] {
            for is_crowded in [None, Some(false), Some(true)] {
                let load = Load { disk, requests_per_minute: 7, is_crowded };
                assert_eq!(Load::parse(&load.to_text()), Some(load));
            }
        }
        assert_eq!(Load::parse("x"), None);
    }
}
