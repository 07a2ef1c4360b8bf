//! What a member announces about the store of each durable actor type (pure).
//!
//! It is a capability such as `store:account:1f3a:ef`, with the hash of the store's identity in hex, and a letter for each flag.

use super::view::Member;

/// One member's store of one type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StoreReport {
    pub(crate) identity: Option<u64>,
    pub(crate) rank: StoreRank,
    pub(crate) is_failing: bool,
    /// Whether it has the tables for messages. `None` until the store has answered.
    pub(crate) has_messages: Option<bool>,
}

/// How much a member's store counts when the stores of a type differ, the least first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoreRank {
    /// The hosts use another store, so the member does not host.
    Rejected,
    /// Those hosts have recently left.
    Provisional,
    /// The member has not compared its store yet.
    #[default]
    New,
    /// The cluster uses this store.
    Established,
}

const RANK_LETTERS: [(StoreRank, char); 3] =
    [(StoreRank::Rejected, 'r'), (StoreRank::Provisional, 'p'), (StoreRank::Established, 'e')];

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
        format!("store:{actor}:{identity}:{rank}{failing}{messages}")
    }

    fn parse(capability: &str) -> Option<(&str, Self)> {
        let mut parts = capability.strip_prefix("store:")?.split(':');
        let actor = parts.next()?;
        let identity = u64::from_str_radix(parts.next()?, 16).ok();
        let flags = parts.next()?;
        let rank =
            RANK_LETTERS.iter().find(|(_, letter)| flags.contains(*letter)).map_or(StoreRank::New, |(rank, _)| *rank);
        let has_messages = flags.contains(['m', 'n']).then(|| flags.contains('m'));
        Some((actor, Self { identity, rank, is_failing: flags.contains('f'), has_messages }))
    }
}

impl Member {
    /// Lists its durable actor types, each with its report.
    pub(crate) fn stores(&self) -> impl Iterator<Item = (&str, StoreReport)> {
        self.capabilities.0.split(',').filter_map(StoreReport::parse)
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
            is_failing: true,
            has_messages: Some(true),
        };
        for (report, text) in [(full, "store:account:1f3a:efm"), (StoreReport::default(), "store:account::")] {
            assert_eq!(report.capability("account"), text);
            assert_eq!(StoreReport::parse(text), Some(("account", report)));
        }
    }
}
