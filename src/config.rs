//! Every setting of a node: its meaning, unit, range, default and how to choose it.
//!
//! [`NodeConfig`] is a plain struct. Start from its `Default`, change what you need, and pass it to the builder, which
//! validates it.

mod changeable;
mod policy;
mod profile;
pub(crate) mod saved;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use serde::{Deserialize, Serialize};

use self::policy::YEAR;
pub(crate) use self::{changeable::Changeable, policy::of_prefix};
pub use self::{
    policy::{OriginLimit, RefreshPolicy},
    profile::{Profile, ProfileName},
};
use crate::key::{NodeName, Zone};

/// The maximum number of replicas of a key. Preference lists are precomputed to about this depth.
pub const REPLICAS_MAX: usize = 8;

/// Settings of one node.
///
/// End a literal with `..NodeConfig::default()`, because new releases add fields:
///
/// ```
/// use datad_gossip::config::NodeConfig;
///
/// let config = NodeConfig { listen: "0.0.0.0:8300".parse()?, replicas: 3, ..NodeConfig::default() };
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// UDP address of the endpoint. Default `0.0.0.0:0`: the system chooses a port, which is fine
    /// for tests. A member that other nodes use as a seed needs a fixed port.
    pub listen: SocketAddr,
    /// Whether `0.0.0.0` in `listen` includes IPv6, as it does for the default address. The node then advertises an IPv6
    /// address if IPv4 leads to no seed. Default false. It is not serialized.
    #[serde(skip)]
    pub dual_stack: bool,
    /// The address at which other nodes reach this one, if it differs from `listen`, for example behind a port mapping.
    /// Default: the bound address or, for `0.0.0.0`, the local address on the route to the other nodes, which may change. It is
    /// required if the node listens on `0.0.0.0` and has no seeds.
    pub advertise: Option<SocketAddr>,
    /// Addresses of members, as `host:port`. Names are resolved again every few seconds. One reachable seed is enough, but
    /// three or all members are safer. All nodes can use the same list, including the first. Default: none, so the node
    /// waits for others to contact it.
    pub seeds: Vec<String>,
    /// The number of live members, including this node, that `/-/readyz` and the `ready` line wait for at startup.
    /// Default 0. Set it to at least half the cluster, so that load balancers skip a node with a wrong key or address.
    /// Later losses do not affect readiness.
    pub expect_members: usize,
    /// The cluster's name, with the syntax of a node name. Default: none. It is part of the certificates, so nodes with
    /// different cluster names never join, even with the same key or CA. Changing it requires restarting all nodes.
    pub cluster: Option<String>,
    /// Replicas per key: 1 to 8, default 2. It must be the same on all nodes. A smaller cluster stores each key on
    /// every member.
    pub replicas: usize,
    /// Overrides `replicas` by key prefix: 1 to 8 each. The longest matching prefix wins. It must be the same on all
    /// nodes. Default: none. Use pins for single keys, or to avoid a restart.
    pub prefix_replicas: BTreeMap<String, usize>,
    /// This node's relative share of the keys: 0 to 1,000, default 100. Use 200 for a machine with twice the disk. With
    /// 0, the node owns no keys.
    pub weight: u32,
    /// This node's failure domain, such as its availability zone. Default: none. Reads and copies prefer holders in the
    /// same zone. Once every member that stores keys has a zone, the replicas of a key go to distinct zones.
    pub zone: Option<Zone>,
    /// A zone without a replica of a key gets an evictable copy if it reads the key twice within this time, and keeps
    /// it until it has been unused for as long. Default 24 h; 0 disables zone copies.
    #[serde(with = "humantime_serde")]
    pub zone_copy_ttl: Duration,
    /// Concurrent updates of an application's own provider: 1 to 1,024, default 4. More help with a slow origin, but not with a
    /// slow disk. Downloads, git and other programs have their own lanes, which are sized for the machine.
    pub updaters: usize,
    /// Whether providers may choose their [`Lane`](crate::provider::Lane). Default true. Without lanes, `updaters` limits all
    /// updates together, as an explicit `--updaters` does. It is not serialized.
    #[serde(skip)]
    pub lanes: bool,
    /// How many of the concurrent updates may restore or move replicas: 1 to 1,024, default 3. With two or more
    /// updaters, one is always reserved for requests. A batch of small files counts as one.
    pub repairs: usize,
    /// The total rate limit for copies that restore or move replicas to this node, in bytes per second. Default 0:
    /// unlimited. Leave bandwidth for requests, but allow enough to replace a lost machine in time.
    pub repair_bytes_per_second: u64,
    /// The capacity of the update queue: 1 to 1,000,000, default 10,000. Further requests get 503.
    pub update_queue: usize,
    /// How long an update may run without reporting progress. Default 10 minutes. An update that makes progress may
    /// take a day.
    #[serde(with = "humantime_serde")]
    pub update_timeout: Duration,
    /// How long a request waits for a fetch before it gets 504. Default 60
    /// s. The fetch continues while it has waiters or makes progress.
    #[serde(with = "humantime_serde")]
    pub request_timeout: Duration,
    /// How long a fetch without waiters may stall before it is
    /// cancelled. Default 30 s; it should exceed a slow origin's response time. Pins, repairs, refreshes and explicit
    /// updates use `update_timeout` instead.
    #[serde(with = "humantime_serde")]
    pub fetch_stall_timeout: Duration,
    /// How long a request waits for the origin to confirm that a copy is current. After that, the copy counts as stale. This
    /// does not limit the update that follows if the origin reports a change. It is capped at a third of `request_timeout`, and counts
    /// twice with several nodes, because others then try the check.
    ///
    /// By default, requests for repositories, files and mirrors wait until the origin has responded or failed, and others for 3 s.
    #[serde(with = "humantime_serde")]
    pub validation_timeout: Option<Duration>,
    /// How long "not found" and "forbidden" results are cached; 0 disables the cache. Updates, pins and webhooks bypass it.
    ///
    /// By default they are cached for 30 s, but a missing git repository or commit is checked again at most once a second, unless the
    /// repository has a maximum age.
    #[serde(with = "humantime_serde")]
    pub not_found_ttl: Option<Duration>,
    /// How long a member must be dead before its keys are replicated elsewhere. Default 60 s, so that a restart moves
    /// nothing. Each node adds up to 25 % of jitter.
    #[serde(with = "humantime_serde")]
    pub repair_delay: Duration,
    /// How long a dead member and its claims stay listed. 1 s to a year,
    /// default a week. It stays longer while only dead members hold one of its keys. Choose more than the usual
    /// downtime: a member that returns later may bring back forgotten keys. It has no effect with etcd.
    #[serde(with = "humantime_serde")]
    pub dead_member_ttl: Duration,
    /// Repairs pause if more than this share of the members is lost within `mass_failure_pause`: 0.0 to 1.0, default
    /// 0.5; 1.0 disables the pause. If 6 of 10 machines vanish together, a network failure is the likely cause.
    /// The loss of a whole zone pauses repairs too, however small the zone is.
    pub mass_failure_share: f64,
    /// How long a loss counts towards `mass_failure_share`, which is also the longest pause of repairs. Default 30 min,
    /// to give an operator time to react.
    #[serde(with = "humantime_serde")]
    pub mass_failure_pause: Duration,
    /// Background refresh policies by key prefix. The longest matching prefix wins, and the empty prefix matches all
    /// keys. It must be the same on all nodes. Default: no background refreshes.
    pub refresh: BTreeMap<String, RefreshPolicy>,
    /// How long copies are kept after a refresh finds a key deleted at its origin. Default 0: forever. The timer
    /// restarts with the refreshing node. Pinned keys and keys that the origin denies are never dropped. Neither is a
    /// key if at least three keys of its origin, and over half of a sample, are missing: forges respond with 404 to a
    /// token that has lost its access. If the provider lacks `is_at_origin`, set it above the refresh interval.
    #[serde(with = "humantime_serde")]
    pub drop_deleted: Duration,
    /// The period in which a node reads all its data once to detect corruption. Default 30 days. With 0, data is only
    /// verified when it is served. Damaged copies are replaced.
    #[serde(with = "humantime_serde")]
    pub scrub_interval: Duration,
    /// The read rate limit for scrubbing, in bytes per second. Default 50,000,000; 0 is unlimited.
    pub scrub_bytes_per_second: u64,
    /// Origin limits of this node, by key prefix. The longest matching prefix wins; end a host name
    /// with a slash. Default: none, so only the lanes limit requests.
    pub origin_limits: BTreeMap<String, OriginLimit>,
    /// How often a node checks the placement of all keys. Default 5 min. Changes are handled immediately, so this only
    /// catches missed ones.
    #[serde(with = "humantime_serde")]
    pub balance_interval: Duration,
    /// How long a surplus replica is kept. Default 60 s, so that brief membership changes cause no copies.
    #[serde(with = "humantime_serde")]
    pub trim_delay: Duration,
    /// How long a stopping node spends handing over keys that only it holds, and how long a drain continues without
    /// progress. Default 10 s, which is below the usual stop timeout of service managers. With 0, a stopping node hands
    /// over nothing.
    #[serde(with = "humantime_serde")]
    pub drain_timeout: Duration,
    /// The high watermark: the disk usage above which a node stores no new keys. In a full cluster, eviction keeps the usage
    /// halfway between the watermarks. More than `disk_low` and at most 1; default 0.90.
    pub disk_high: f64,
    /// The low watermark: the disk usage above which a node is short of space, and takes no copies just for rebalancing.
    /// Keys leave the cache only once all nodes are above it. More than 0; default 0.80.
    pub disk_low: f64,
    /// When the last copy of an unpinned key may be evicted. `evict` requires its origin to confirm that it still has the
    /// key. `auto`, the default, skips that for mirrors of web origins, unless the origin is failing. `keep` never evicts it,
    /// and `drop` always may. It must be the same on all nodes.
    pub last_copies: LastCopies,
    /// The most bytes that this node's keys may take, so that it can share a disk. The watermarks then apply to this
    /// size. Each key counts with the size that its provider describes plus 512 bytes, rounded up
    /// to 4 KiB. At least 1 MB, or 0, the default: the whole disk.
    pub cache_size: u64,
    /// The sustained requests per second, at one holder, that make a key hot. A hot key gains replicas one at a time.
    /// Default 100; 0 disables this.
    pub hot_rate: u32,
    /// The maximum extra replicas of a hot key: 0 to 7, default 2. The total never exceeds 8.
    pub hot_replicas: usize,
    /// How long a key stays hot after its requests have fallen below a quarter of `hot_rate`.
    /// Default 60 s. After that, one replica is removed at a time.
    #[serde(with = "humantime_serde")]
    pub hot_hold: Duration,
    /// How many holders a request tries before it fails: 1 to 8, default 3.
    pub attempts: usize,
    /// The timing of gossip and failure detection.
    pub profile: Profile,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([0, 0, 0, 0], 0)),
            advertise: None,
            dual_stack: false,
            seeds: Vec::new(),
            expect_members: 0,
            cluster: None,
            replicas: 2,
            prefix_replicas: BTreeMap::new(),
            weight: 100,
            zone: None,
            zone_copy_ttl: Duration::from_secs(24 * 3600),
            updaters: 4,
            lanes: true,
            repairs: 3,
            repair_bytes_per_second: 0,
            update_queue: 10_000,
            update_timeout: Duration::from_secs(600),
            request_timeout: Duration::from_secs(60),
            fetch_stall_timeout: Duration::from_secs(30),
            validation_timeout: None,
            not_found_ttl: None,
            repair_delay: Duration::from_secs(60),
            dead_member_ttl: Duration::from_secs(7 * 24 * 3600),
            mass_failure_share: 0.5,
            mass_failure_pause: Duration::from_secs(1800),
            refresh: BTreeMap::new(),
            drop_deleted: Duration::ZERO,
            scrub_interval: Duration::from_secs(30 * 24 * 3600),
            scrub_bytes_per_second: 50_000_000,
            origin_limits: BTreeMap::new(),
            balance_interval: Duration::from_secs(300),
            trim_delay: Duration::from_secs(60),
            drain_timeout: Duration::from_secs(10),
            disk_high: 0.90,
            disk_low: 0.80,
            last_copies: LastCopies::Auto,
            cache_size: 0,
            hot_rate: 100,
            hot_replicas: 2,
            hot_hold: Duration::from_secs(60),
            attempts: 3,
            profile: Profile::lan(),
        }
    }
}

/// The policy for last copies when all nodes are full; see [`NodeConfig::last_copies`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LastCopies {
    /// The copy is removed, if its origin has the key.
    Evict,
    /// The copy stays.
    Keep,
    /// The copy is removed as soon as its own node is full, even if the origin is down or has deleted the key.
    Drop,
    /// The copy is removed if its origin has the key. For a [disposable](crate::provider::Provider::is_disposable) key,
    /// such as one of a package mirror, it is enough that the origin is not known to be failing.
    Auto,
}

/// A setting that is out of range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{field}` is {value}, but must be {range}")]
pub struct ConfigError {
    /// Its name.
    pub field: &'static str,
    /// The value that was given.
    pub value: String,
    /// The range that is allowed.
    pub range: &'static str,
}

impl NodeConfig {
    /// Returns [`validation_timeout`](Self::validation_timeout), or 3 s.
    #[must_use]
    pub fn validation_timeout_or_default(&self) -> Duration {
        self.validation_timeout.unwrap_or(Duration::from_secs(3))
    }

    /// Returns [`not_found_ttl`](Self::not_found_ttl), or 30 s.
    #[must_use]
    pub fn not_found_ttl_or_default(&self) -> Duration {
        self.not_found_ttl.unwrap_or(Duration::from_secs(30))
    }

    /// Returns how long a request waits for a validation. It needs time to get the stale copy afterwards.
    pub(crate) fn validation_wait(&self) -> Duration {
        self.validation_timeout_or_default().min(self.request_timeout / 3)
    }

    /// Checks every field against its range.
    ///
    /// # Errors
    /// The first field that is out of range.
    pub fn check(&self) -> Result<(), ConfigError> {
        let within = |ok: bool, field, value: String, range| {
            if ok { Ok(()) } else { Err(ConfigError { field, value, range }) }
        };
        let positive = |field, value: Duration| within(!value.is_zero(), field, format!("{value:?}"), "more than 0");
        within((1..=REPLICAS_MAX).contains(&self.replicas), "replicas", self.replicas.to_string(), "1 to 8")?;
        for (prefix, replicas) in &self.prefix_replicas {
            let value = format!("{replicas} for {prefix:?}");
            within((1..=REPLICAS_MAX).contains(replicas), "prefix_replicas", value, "1 to 8")?;
        }
        for (prefix, policy) in &self.refresh {
            let range =
                "0, or an interval with `min` <= `interval` <= `max` <= `idle` <= 1 year, and a jitter of 0 to 1";
            within(policy.is_valid(), "refresh", format!("{policy:?} for {prefix:?}"), range)?;
        }
        for (prefix, limit) in &self.origin_limits {
            let range = "a concurrency of 1 or more, and 0.001 to 1,000 per second";
            within(limit.is_valid(), "origin_limits", format!("{limit:?} for {prefix:?}"), range)?;
        }
        within(self.weight <= 1_000, "weight", self.weight.to_string(), "0 to 1,000")?;
        within((1..=1024).contains(&self.updaters), "updaters", self.updaters.to_string(), "1 to 1,024")?;
        within((1..=1024).contains(&self.repairs), "repairs", self.repairs.to_string(), "1 to 1,024")?;
        let share = self.mass_failure_share;
        within((0.0..=1.0).contains(&share), "mass_failure_share", share.to_string(), "0.0 to 1.0")?;
        let queue = self.update_queue;
        within((1..=1_000_000).contains(&queue), "update_queue", queue.to_string(), "1 to 1,000,000")?;
        let high = self.disk_high;
        let low = self.disk_low;
        within(high > 0.0 && high <= 1.0, "disk_high", high.to_string(), "more than 0, at most 1")?;
        within(low > 0.0 && low < high, "disk_low", low.to_string(), "more than 0, less than disk_high")?;
        let size = self.cache_size;
        within(size == 0 || size >= 1_000_000, "cache_size", size.to_string(), "0, or at least 1MB")?;
        within(self.hot_replicas < REPLICAS_MAX, "hot_replicas", self.hot_replicas.to_string(), "0 to 7")?;
        within((1..=8).contains(&self.attempts), "attempts", self.attempts.to_string(), "1 to 8")?;
        positive("update_timeout", self.update_timeout)?;
        positive("request_timeout", self.request_timeout)?;
        positive("validation_timeout", self.validation_timeout_or_default())?;
        positive("balance_interval", self.balance_interval)?;
        let kept = self.dead_member_ttl;
        within(kept >= Duration::from_secs(1), "dead_member_ttl", format!("{kept:?}"), "1 s to a year")?;
        // Larger durations could overflow when added to the clock.
        for (field, value) in [
            ("update_timeout", self.update_timeout),
            ("request_timeout", self.request_timeout),
            ("fetch_stall_timeout", self.fetch_stall_timeout),
            ("validation_timeout", self.validation_timeout_or_default()),
            ("not_found_ttl", self.not_found_ttl_or_default()),
            ("repair_delay", self.repair_delay),
            ("dead_member_ttl", self.dead_member_ttl),
            ("mass_failure_pause", self.mass_failure_pause),
            ("drop_deleted", self.drop_deleted),
            ("scrub_interval", self.scrub_interval),
            ("balance_interval", self.balance_interval),
            ("trim_delay", self.trim_delay),
            ("drain_timeout", self.drain_timeout),
            ("hot_hold", self.hot_hold),
            ("zone_copy_ttl", self.zone_copy_ttl),
        ] {
            within(value <= YEAR, field, format!("{value:?}"), "at most a year")?;
        }
        if let Some(cluster) = &self.cluster {
            let range = "1 to 63 lower-case letters, digits, `-`, `_` or `.`";
            within(NodeName::new(cluster).is_ok(), "cluster", cluster.clone(), range)?;
        }
        for seed in &self.seeds {
            let valid =
                seed.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
            within(valid, "seeds", seed.clone(), "host:port")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    #[test]
    fn the_defaults_are_valid() {
        NodeConfig::default().check().unwrap();
    }

    #[test]
    fn a_value_out_of_range_is_named_with_its_range() {
        let config = NodeConfig { replicas: 0, ..NodeConfig::default() };
        assert_eq!(config.check().unwrap_err().to_string(), "`replicas` is 0, but must be 1 to 8");
        let config = NodeConfig { repair_delay: Duration::MAX, ..NodeConfig::default() };
        assert_eq!(config.check().unwrap_err().field, "repair_delay");
        let config = NodeConfig { seeds: vec!["nowhere".into()], ..NodeConfig::default() };
        assert_eq!(config.check().unwrap_err().field, "seeds");
        for (disk_low, disk_high, wrong) in [
            (0.0, 0.9, "disk_low"),
            (0.9, 0.9, "disk_low"),
            (f64::NAN, 0.9, "disk_low"),
            (0.8, 1.01, "disk_high"),
            (0.8, f64::NAN, "disk_high"),
        ] {
            let config = NodeConfig { disk_low, disk_high, ..NodeConfig::default() };
            assert_eq!(config.check().unwrap_err().field, wrong, "{disk_low} {disk_high}");
        }
    }

    #[test]
    fn a_file_may_name_only_settings_that_exist() {
        let config: NodeConfig = toml::from_str("replicas = 3\nrepair_delay = \"2s\"\nprofile = \"local\"").unwrap();
        assert_eq!((config.replicas, config.repair_delay), (3, Duration::from_secs(2)));
        assert_eq!(config.profile.name(), ProfileName::Local);
        assert!(toml::from_str::<NodeConfig>("replica = 3").is_err());
    }

    #[test]
    fn freshness_and_limits_are_set_by_prefix() {
        let text = r#"
            [refresh]
            "" = { interval = "1h" }
            "github.com/" = { interval = "10m", min = "1m", max = "1d", jitter = 0.2 }
            "github.com/old/" = { interval = "0s" }
            [origin_limits]
            "github.com/" = { concurrency = 4, per_second = 0.5 }
        "#;
        let config: NodeConfig = toml::from_str(text).unwrap();
        config.check().unwrap();
        assert_eq!(toml::from_str::<NodeConfig>(&toml::to_string(&config).unwrap()).unwrap(), config);
        let policy = |text: &str| Changeable::of(&config).refresh_policy(&Key::new(text).unwrap()).copied();
        assert_eq!(policy("x"), Some(RefreshPolicy::every(Duration::from_secs(3_600))));
        assert_eq!(policy("github.com/new").unwrap().shortest(), Duration::from_secs(60));
        assert_eq!(policy("github.com/old/x"), None);
        for wrong in [
            r#"refresh = { "" = { interval = "1m", min = "2m" } }"#,
            r#"refresh = { "" = { interval = "1m", max = "1s" } }"#,
            r#"refresh = { "" = { interval = "1m", min = "0s" } }"#,
            r#"refresh = { "" = { interval = "1m", jitter = 1.5 } }"#,
            r#"refresh = { "" = { interval = "500years" } }"#,
            r#"origin_limits = { "" = { concurrency = 0 } }"#,
            r#"origin_limits = { "" = { per_second = 0.0 } }"#,
        ] {
            assert!(toml::from_str::<NodeConfig>(wrong).unwrap().check().is_err(), "{wrong}");
        }
    }
}
