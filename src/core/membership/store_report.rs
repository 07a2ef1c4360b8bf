//! What a member announces about the store of each durable actor type (pure).
//!
//! It is a capability such as `store:account:1f3a:ef`, with the hash of the store's identity in hex, and a letter for each flag. A
//! rejected member appends the hash that it expects, as in `store:account:1f3a:r:77`.

use super::view::Member;

/// One member's store of one type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StoreReport {
    pub(crate) identity: Option<u64>,
    pub(crate) rank: StoreRank,
    /// The identity of the hosts' store, if the member's own was rejected or has not answered yet. The member keeps voting for this
    /// identity after the hosts have gone.
    pub(crate) expected: Option<u64>,
    pub(crate) is_failing: bool,
    /// Whether it has the tables for messages. `None` until the store has answered.
    pub(crate) has_messages: Option<bool>,
}

/// What a member has found by comparing its store with those of the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum StoreRank {
    /// The hosts use another store, so the member does not host.
    Rejected,
    /// The member has not compared its store yet.
    #[default]
    New,
    /// The cluster uses this store.
    Established,
}

const RANK_LETTERS: [(StoreRank, char); 2] = [(StoreRank::Rejected, 'r'), (StoreRank::Established, 'e')];

impl StoreReport {
    pub(crate) fn capability(&self, actor: &str) -> String {
        let identity = self.identity.map(|identity| format!("{identity:x}")).unwrap_or_default();
        let rank: String =
            RANK_LETTERS.iter().filter(|(rank, _)| *rank == self.rank).map(|(_, letter)| letter).collect();
        let failing = if self.is_failing { "f" } else { "" };
        let messages = match self.has_messages {
            Some(true) => "m",
            Some(false) => "n",
            None => "",
        };
        let expected = self.expected.map(|identity| format!(":{identity:x}")).unwrap_or_default();
        format!("store:{actor}:{identity}:{rank}{failing}{messages}{expected}")
    }

    fn parse(capability: &str) -> Option<(&str, Self)> {
        let mut parts = capability.strip_prefix("store:")?.split(':');
        let actor = parts.next()?;
        let identity = u64::from_str_radix(parts.next()?, 16).ok();
        let flags = parts.next()?;
        let rank =
            RANK_LETTERS.iter().find(|(_, letter)| flags.contains(*letter)).map_or(StoreRank::New, |(rank, _)| *rank);
        let has_messages = flags.contains(['m', 'n']).then(|| flags.contains('m'));
        let expected = parts.next().and_then(|identity| u64::from_str_radix(identity, 16).ok());
        Some((actor, Self { identity, rank, expected, is_failing: flags.contains('f'), has_messages }))
    }
}

impl Member {
    /// Lists its durable actor types, each with its report.
    pub(crate) fn stores(&self) -> impl Iterator<Item = (&str, StoreReport)> {
        self.capabilities.text().split(',').filter_map(StoreReport::parse)
    }

    pub(crate) fn store_of(&self, actor: &str) -> Option<StoreReport> {
        let (_, report) = self.capabilities.starting_with(&format!("store:{actor}:")).find_map(StoreReport::parse)?;
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_announced_form_is_pinned() {
        let full = StoreReport {
            identity: Some(0x1f3a),
            rank: StoreRank::Established,
            expected: None,
            is_failing: true,
            has_messages: Some(true),
        };
        let rejected = StoreReport { rank: StoreRank::Rejected, expected: Some(0x77), ..full };
        for (report, text) in [
            (full, "store:account:1f3a:efm"),
            (rejected, "store:account:1f3a:rfm:77"),
            (StoreReport::default(), "store:account::"),
        ] {
            assert_eq!(report.capability("account"), text);
            assert_eq!(StoreReport::parse(text), Some(("account", report)));
        }
    }
}
