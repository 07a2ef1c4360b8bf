//! Detects differences in settings that must be the same on all members (pure).
//!
//! They decide which nodes own a key and who asks its origin. Each member announces its own as text, so that an
//! operator can be told both values. While members disagree about owners, none drops a copy that another one may count.

use std::{collections::BTreeMap, fmt::Write, hash::Hasher};

use humantime::format_duration;
use serde::Serialize;
use siphasher::sip::SipHasher13;

use super::capabilities::{Capabilities, EXPECTED_BY_0_7};
use crate::{
    config::{NodeConfig, RefreshPolicy},
    key::NodeName,
};

/// Longer values are announced as a prefix and a hash.
const VALUE_BYTES_MAX: usize = 100;
const REPLICAS: &str = "replicas";
const PREFIX_REPLICAS: &str = "prefix_replicas";
const REFRESH: &str = "refresh";
/// The capabilities travel with the settings, but may differ between members.
const CAPABILITIES: &str = "capabilities";

/// A cluster-wide setting that has a different value on another member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SettingDifference {
    /// The member.
    pub node: NodeName,
    /// The setting, as in the configuration file.
    pub setting: String,
    /// Its value on the node that reports it.
    pub here: String,
    /// Its value on the member.
    pub there: String,
}

impl SettingDifference {
    /// Returns whether the two nodes may disagree about which nodes should keep a key.
    pub(crate) fn is_about_owners(&self) -> bool {
        self.setting != REFRESH && !is_origin_setting(&self.setting)
    }
}

/// Returns whether a setting chooses an origin. Members may differ in those by design.
pub(crate) fn is_origin_setting(name: &str) -> bool {
    ![REPLICAS, PREFIX_REPLICAS, REFRESH].contains(&name)
}

/// The values of one member, by the names of the settings. Empty for observers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SharedSettings(BTreeMap<String, String>);

impl SharedSettings {
    /// Collects the settings from `config` and the current refresh policies.
    pub(crate) fn of(config: &NodeConfig, refreshes: &BTreeMap<String, RefreshPolicy>) -> Self {
        let settings = [
            (REPLICAS, config.replicas.to_string()),
            (PREFIX_REPLICAS, table(&config.prefix_replicas, usize::to_string)),
            (REFRESH, table(refreshes, refresh)),
            (CAPABILITIES, EXPECTED_BY_0_7.to_owned()),
        ];
        Self(settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    /// Adds the provider's [origins](crate::provider::Provider::origin_settings).
    pub(crate) fn with_origins(self, origins: BTreeMap<String, String>) -> Self {
        Self(origins.into_iter().chain(self.0).collect())
    }

    /// Adds capabilities that depend on the node.
    pub(crate) fn with_capabilities(mut self, more: impl Iterator<Item = String>) -> Self {
        self.0.entry(CAPABILITIES.to_owned()).or_default().extend(more.map(|name| format!(",{name}")));
        self
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        Capabilities::new(self.0.get(CAPABILITIES).map_or("", String::as_str))
    }

    /// Returns the form that gossip carries: lines `NAME=VALUE`.
    pub(crate) fn to_text(&self) -> String {
        self.0.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn parse(text: &str) -> Self {
        let settings = text.lines().filter_map(|line| line.split_once('='));
        Self(settings.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns the differences from `node`. Settings that only one side knows belong to another release, and are
    /// ignored.
    pub(crate) fn differences(&self, node: &NodeName, theirs: &Self) -> Vec<SettingDifference> {
        let difference = |(setting, here): (&String, &String)| {
            let there = theirs.0.get(setting).filter(|there| *there != here && setting != CAPABILITIES)?;
            let setting = setting.clone();
            let here = here.clone();
            let there = there.clone();
            Some(SettingDifference { node: node.clone(), setting, here, there })
        };
        self.0.iter().filter_map(difference).collect()
    }
}

/// Formats a policy. The jitter and the idle interval may differ between nodes, and older releases have no idle
/// interval.
fn refresh(policy: &RefreshPolicy) -> String {
    let [shortest, interval, longest] = [policy.shortest(), policy.interval, policy.longest()].map(format_duration);
    if shortest.to_string() == longest.to_string() {
        return interval.to_string();
    }
    format!("{interval} ({shortest} to {longest})")
}

/// Formats a table by prefix in one line.
fn table<T>(table: &BTreeMap<String, T>, show: impl Fn(&T) -> String) -> String {
    let mut text = String::new();
    for (prefix, value) in table {
        let gap = if text.is_empty() { "" } else { ", " };
        write!(text, "{gap}{prefix:?}: {}", show(value)).expect("writing to a string does not fail");
    }
    if text.is_empty() {
        return "none".to_owned();
    }
    if text.len() > VALUE_BYTES_MAX {
        let mut hash = SipHasher13::new();
        hash.write(text.as_bytes());
        let begin: String = text.chars().take(VALUE_BYTES_MAX / 2).collect();
        return format!("{begin}... ({:08x})", hash.finish() as u32);
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::core::membership::Capability;

    #[test]
    fn differences_are_named_with_both_values() {
        let node = NodeName::new("n2").unwrap();
        let usual = NodeConfig::default();
        let mut other = usual.clone();
        other.replicas = 3;
        other.prefix_replicas = [("a=\n\"b".to_owned(), 1)].into();
        let [ours, theirs] = [&usual, &other].map(|config| SharedSettings::of(config, &config.refresh));
        assert_eq!(SharedSettings::parse(&theirs.to_text()), theirs);
        let found = ours.differences(&node, &theirs);
        let found: Vec<_> = found.iter().map(|one| (&*one.setting, &*one.here, &*one.there)).collect();
        assert_eq!(found, [("prefix_replicas", "none", r#""a=\n\"b": 1"#), ("replicas", "2", "3")]);
        assert_eq!(ours.differences(&node, &ours), []);
        assert_eq!(ours.differences(&node, &SharedSettings::default()), [], "an earlier version");
    }

    #[test]
    fn capabilities_may_differ() {
        let ours = SharedSettings::of(&NodeConfig::default(), &BTreeMap::new());
        for (text, has) in [("replicas=2", false), ("blocks=1\ncapabilities=new,removals", true)] {
            let theirs = SharedSettings::parse(text);
            assert_eq!(theirs.capabilities().has(Capability::REMOVALS), has);
            assert_eq!(ours.differences(&NodeName::new("n2").unwrap(), &theirs), []);
        }
    }

    #[test]
    fn a_long_table_is_announced_briefly_and_still_compared_whole() {
        let settings = |seconds: u64| {
            let every = |number: u64| {
                (format!("prefix-{number}/"), RefreshPolicy::every(Duration::from_secs(seconds + number / 99)))
            };
            SharedSettings::of(&NodeConfig::default(), &(0..100).map(every).collect())
        };
        let [one, same, other] = [1, 1, 2].map(settings);
        assert!(one.0[REFRESH].len() < 80 && one == same);
        let found = one.differences(&NodeName::new("n2").unwrap(), &other);
        assert!(found.len() == 1 && !found[0].is_about_owners());
    }
}
