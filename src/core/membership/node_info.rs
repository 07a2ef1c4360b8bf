//! The state that a member announces, and how gossip carries it: as names and values.

use std::collections::BTreeMap;

use super::{load::Load, origin_problem::OriginProblem, serves::Serves, settings::SharedSettings};
use crate::key::{Key, Zone};

/// The state that a member announces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub(crate) state: AdvertisedState,
    pub(crate) role: Role,
    pub(crate) weight: u32,
    pub(crate) zone: Option<Zone>,
    pub(crate) accepting: bool,
    /// Why it cannot write to its disk, if so.
    pub(crate) degraded: Option<String>,
    pub(crate) http: Option<String>,
    pub(crate) ledger: LedgerDigest,
    /// Digest of its catalog; `None` for a version without catalogs.
    pub(crate) catalog: Option<u64>,
    /// Extra replicas of keys that are hot there.
    pub(crate) hot: BTreeMap<Key, u8>,
    /// Digest of the dead that it remembers; `None` for a version without it.
    pub(crate) gone: Option<u64>,
    /// The incarnation since which it has remembered all members; `None` stands for its current one.
    pub(crate) remembers_since: Option<u64>,
    /// A reading of its wall clock some time ago, in milliseconds since the Unix epoch; `None` for a version without
    /// it.
    pub(crate) clock: Option<u64>,
    /// How busy it was at that time.
    pub(crate) load: Option<Load>,
    /// The kind of data that the node serves. `None` for observers, for providers that do not tell,
    /// and for versions without it.
    pub(crate) serves: Option<Serves>,
    /// The settings that it has to share with the others.
    pub(crate) settings: SharedSettings,
    /// The version of its program; `None` for a version without it.
    pub(crate) version: Option<String>,
    pub(crate) origin_problems: Vec<OriginProblem>,
}

/// The states that a member can announce, in their order; it cannot announce its death.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AdvertisedState {
    Joining,
    Serving,
    /// About to stop, to be back soon.
    Leaving,
    /// Goodbye, until soon.
    Away,
    Draining,
    /// Goodbye for good.
    Left,
}

/// The role of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Holder,
    Observer,
}

/// The version of a ledger, and a digest of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LedgerDigest {
    pub(crate) version: u64,
    pub(crate) digest: u64,
}

impl NodeInfo {
    /// Returns the names and values that gossip carries.
    pub(crate) fn to_pairs(&self) -> Vec<(&'static str, String)> {
        let state = match self.state {
            AdvertisedState::Joining => "joining",
            AdvertisedState::Serving => "serving",
            AdvertisedState::Leaving => "leaving",
            AdvertisedState::Away => "away",
            AdvertisedState::Draining => "draining",
            AdvertisedState::Left => "left",
        };
        let role = match self.role {
            Role::Holder => "holder",
            Role::Observer => "observer",
        };
        let catalog = self.catalog.map(|digest| ("catalog", format!("{digest:016x}")));
        let gone = self.gone.map(|digest| ("gone", format!("{digest:016x}")));
        let clock = self.clock.map(|ms| ("clock", ms.to_string()));
        let load = self.load.map(|load| ("load", load.to_text()));
        let serves = self.serves.as_ref().map(|serves| ("serves", serves.to_text()));
        let pairs = vec![
            ("state", state.into()),
            ("role", role.into()),
            ("weight", self.weight.to_string()),
            ("accepting", self.accepting.to_string()),
            ("degraded", self.degraded.clone().unwrap_or_default()),
            ("http", self.http.clone().unwrap_or_default()),
            ("ledger", format!("{}:{:016x}", self.ledger.version, self.ledger.digest)),
        ];
        let hot: Vec<String> = self.hot.iter().map(|(key, extra)| format!("{extra} {key}")).collect();
        // The zone and settings precede the required pairs, so that a truncated delta never shows the member without them.
        let zone = self.zone.as_ref().map(|zone| ("zone", zone.to_string()));
        zone.into_iter()
            .chain([("settings", self.settings.to_text())])
            .chain(self.remembers_since.map(|since| ("since", since.to_string())))
            .chain(pairs)
            .chain(catalog)
            .chain(gone)
            .chain(clock)
            .chain(load)
            .chain(serves)
            .chain(self.version.clone().map(|version| ("version", version)))
            .chain([("origins", OriginProblem::encode(&self.origin_problems))])
            .chain([("hot", hot.join("\n"))])
            .collect()
    }

    /// Parses them. `None` while some have not arrived yet, or if they are invalid.
    pub(crate) fn parse<'a>(read: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let (version, digest) = read("ledger")?.split_once(':')?;
        Some(Self {
            state: match read("state")? {
                "joining" => AdvertisedState::Joining,
                "serving" => AdvertisedState::Serving,
                "leaving" => AdvertisedState::Leaving,
                "away" => AdvertisedState::Away,
                "draining" => AdvertisedState::Draining,
                "left" => AdvertisedState::Left,
                _ => return None,
            },
            role: if read("role")? == "observer" { Role::Observer } else { Role::Holder },
            weight: read("weight")?.parse().ok()?,
            zone: read("zone").and_then(|zone| Zone::new(zone).ok()),
            accepting: read("accepting")?.parse().ok()?,
            degraded: read("degraded").filter(|reason| !reason.is_empty()).map(str::to_owned),
            http: read("http").filter(|http| !http.is_empty()).map(str::to_owned),
            ledger: LedgerDigest { version: version.parse().ok()?, digest: u64::from_str_radix(digest, 16).ok()? },
            catalog: read("catalog").and_then(|digest| u64::from_str_radix(digest, 16).ok()),
            gone: read("gone").and_then(|digest| u64::from_str_radix(digest, 16).ok()),
            remembers_since: read("since").and_then(|since| since.parse().ok()),
            clock: read("clock").and_then(|ms| ms.parse().ok()),
            load: read("load").and_then(Load::parse),
            serves: read("serves").map(Serves::parse),
            settings: read("settings").map(SharedSettings::parse).unwrap_or_default(),
            version: read("version").map(str::to_owned),
            origin_problems: read("origins").map(OriginProblem::decode).unwrap_or_default(),
            hot: read("hot").unwrap_or_default().lines().filter_map(hot_key).collect(),
        })
    }
}

fn hot_key(line: &str) -> Option<(Key, u8)> {
    let (extra, key) = line.split_once(' ')?;
    Some((Key::new(key).ok()?, extra.parse().ok()?))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::config::NodeConfig;

    /// A value in every field.
    pub(in crate::core::membership) fn facts(state: AdvertisedState) -> NodeInfo {
        let ledger = LedgerDigest { version: 3, digest: 9 };
        NodeInfo {
            state,
            role: Role::Holder,
            weight: 100,
            zone: None,
            accepting: true,
            http: Some("http://h:1".into()),
            ledger,
            catalog: Some(7),
            hot: [(Key::new("a key").unwrap(), 1), (Key::new("b").unwrap(), 2)].into(),
            origin_problems: Vec::new(),
            degraded: None,
            gone: Some(3),
            remembers_since: None,
            clock: Some(1_800_000_000_000),
            load: Some(Load::default()),
            serves: Some(Serves::everywhere("git")),
            settings: SharedSettings::of(&NodeConfig::default(), &BTreeMap::new()),
            version: Some("0.1.0".into()),
        }
    }

    #[test]
    fn facts_survive_gossip() {
        let facts = NodeInfo {
            zone: Zone::new("a").ok(),
            remembers_since: Some(1),
            degraded: Some("read-only".into()),
            ..facts(AdvertisedState::Draining)
        };
        let pairs = facts.to_pairs();
        let read = |key: &str| pairs.iter().find(|(name, _)| *name == key).map(|(_, value)| value.as_str());
        assert_eq!(NodeInfo::parse(read), Some(facts.clone()));
        assert_eq!(NodeInfo::parse(|key| read(key).filter(|_| key != "weight")), None);
        let older = NodeInfo::parse(|key| read(key).filter(|_| !matches!(key, "catalog" | "hot" | "gone" | "clock")));
        assert_eq!(
            older,
            Some(NodeInfo { catalog: None, hot: BTreeMap::new(), gone: None, clock: None, ..facts }),
            "a node of a version without catalogs is a member too"
        );
    }
}
