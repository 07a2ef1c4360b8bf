//! Flags and environment variables for the fields of [`NodeConfig`].
//!
//! The flags are serialized to a table, from which [`NodeConfig`] is deserialized. So each field here has the name of
//! its counterpart there.
//!
//! [`NodeConfig`]: datad_gossip::config::NodeConfig

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use clap::Args;
use datad_gossip::{
    config::{LastCopies, OriginLimit, ProfileName, RefreshPolicy},
    internal::syntax::parse_duration,
    key::{Zone, ZoneError},
};
use serde::{Deserialize, Serialize, Serializer, de::IntoDeserializer};

#[derive(Args, Clone, Default, Serialize)]
pub(crate) struct NodeOptions {
    /// UDP address for traffic between nodes [default: port 8400 on all interfaces]
    #[arg(long, env = "DATAD_LISTEN", value_name = "HOST:PORT")]
    listen: Option<SocketAddr>,
    /// UDP address at which other nodes reach this one [default: --listen, or, if that is a wildcard, the local address
    /// on the route to the seeds]
    #[arg(long, env = "DATAD_ADVERTISE", value_name = "HOST:PORT")]
    advertise: Option<SocketAddr>,
    /// UDP addresses of some nodes; repeatable or comma-separated. Give every node the same list, including the first:
    /// a node that starts without seeds forms a new cluster
    #[arg(long = "seed", env = "DATAD_SEED", value_name = "HOST:PORT", value_delimiter = ',')]
    seeds: Option<Vec<String>>,
    /// Number of live members, including this node, required before it first reports ready [default: none]
    #[arg(long, env = "DATAD_EXPECT_MEMBERS", value_name = "N")]
    expect_members: Option<usize>,
    /// This node's availability zone or rack. Reads prefer it, and replicas go to distinct zones once every storage
    /// node has one. An empty value counts as unset [default: none]
    #[arg(long, env = "DATAD_ZONE", value_name = "NAME", value_parser = parse_zone)]
    #[serde(skip_serializing_if = "is_unset")]
    zone: Option<OptionalZone>,
    /// Cluster name. Nodes with different names never join each other, even with the same key or CA [default: none]
    #[arg(long, env = "DATAD_CLUSTER", value_name = "NAME")]
    cluster: Option<String>,

    /// Number of replicas of each key, 1 to 8. Must match on all nodes [default: 2]
    #[arg(long, env = "DATAD_REPLICAS", value_name = "N")]
    replicas: Option<usize>,
    /// Overrides --replicas for keys with this prefix. Must match on all nodes. Repeatable or comma-separated; a table
    /// in the config file
    #[arg(long, env = "DATAD_PREFIX_REPLICAS", value_name = "PREFIX=N", value_delimiter = ',')]
    #[arg(value_parser = parse_prefix)]
    #[serde(serialize_with = "as_table")]
    prefix_replicas: Option<Vec<(String, usize)>>,
    /// This node's relative share of the keys, 0 to 1000 [default: 100]
    #[arg(long, env = "DATAD_WEIGHT", value_name = "N")]
    weight: Option<u32>,
    /// Run all updates (fetches and copies) in one pool of this size, 1 to 1024 [default: lanes by kind of work, sized for the machine]
    #[arg(long, env = "DATAD_UPDATERS", value_name = "N")]
    updaters: Option<usize>,
    /// Maximum concurrent updates that restore or move replicas, 1 to 1024 [default: 3]
    #[arg(long, env = "DATAD_REPAIRS", value_name = "N")]
    repairs: Option<usize>,
    /// Bandwidth limit for restoring and moving replicas; 0 disables it [default: no limit]
    #[arg(long, env = "DATAD_REPAIR_BYTES_PER_SECOND", value_name = "SIZE")]
    repair_bytes_per_second: Option<u64>,
    /// Maximum queued updates [default: 10000]
    #[arg(long, env = "DATAD_UPDATE_QUEUE", value_name = "N")]
    update_queue: Option<usize>,
    /// Cancel an update that makes no progress for this long [default: 10m]
    #[arg(long, env = "DATAD_UPDATE_TIMEOUT", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    update_timeout: Option<Duration>,
    /// How long a request waits for a key that is being fetched [default: 60s]
    #[arg(long, env = "DATAD_REQUEST_TIMEOUT")]
    #[arg(value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    request_timeout: Option<Duration>,
    /// Cancel a fetch that no request is waiting for once it has stalled for this long [default: 30s]
    #[arg(long, env = "DATAD_FETCH_STALL_TIMEOUT")]
    #[arg(value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    fetch_stall_timeout: Option<Duration>,
    /// How long a check of the origin takes before other nodes try it too. If this is set, requests then get the old copy
    /// instead of waiting until the origin has responded or failed [default: 3s]
    #[arg(long, env = "DATAD_VALIDATION_TIMEOUT", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    validation_timeout: Option<Duration>,
    /// How long to cache that a key is missing or refused at its origin. A missing git repository or commit is checked
    /// again each second, unless this is set [default: 30s]
    #[arg(long, env = "DATAD_NOT_FOUND_TTL", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    not_found_ttl: Option<Duration>,
    /// How long a node must be dead before its replicas are restored on other nodes [default: 60s]
    #[arg(long, env = "DATAD_REPAIR_DELAY", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    repair_delay: Option<Duration>,
    /// How long a dead member stays listed. The last holder of a key stays longer [default: 7days]
    #[arg(long, env = "DATAD_DEAD_MEMBER_TTL")]
    #[arg(value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    dead_member_ttl: Option<Duration>,
    /// Pause repairs when more than this fraction of the members fails at once, 0.0 to 1.0 [default: 0.5]
    #[arg(long, env = "DATAD_MASS_FAILURE_SHARE", value_name = "FRACTION")]
    mass_failure_share: Option<f64>,
    /// Time window for --mass-failure-share, and the longest time that repairs are paused [default: 30m]
    #[arg(long, env = "DATAD_MASS_FAILURE_PAUSE", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    mass_failure_pause: Option<Duration>,
    /// Background refresh interval for keys with this prefix, or for all keys if the prefix is omitted. Must match on
    /// all nodes. `1h:5m..1d` adapts between 5m for keys that change and 1d for those that do not; `0s` disables it.
    /// Repeatable or comma-separated; a table in the config file [default: `5m:1m..1h` with --git, but daily
    /// for unpinned repositories that were not used for a day; never with --files]
    #[arg(long, env = "DATAD_REFRESH", value_name = "PREFIX=TIME", value_delimiter = ',')]
    #[arg(value_parser = parse_refresh)]
    #[serde(serialize_with = "as_table")]
    refresh: Option<Vec<(String, RefreshPolicy)>>,
    /// Delete a key's replicas this long after its origin deleted it; 0s keeps them [default: 0s]
    #[arg(long, env = "DATAD_DROP_DELETED", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    drop_deleted: Option<Duration>,
    /// How often a node reads all its data to detect corruption; 0s disables scrubbing [default: 30days]
    #[arg(long, env = "DATAD_SCRUB_INTERVAL", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    scrub_interval: Option<Duration>,
    /// Read rate limit for scrubbing; 0 disables the limit [default: 50000000]
    #[arg(long, env = "DATAD_SCRUB_BYTES_PER_SECOND", value_name = "SIZE")]
    scrub_bytes_per_second: Option<u64>,
    /// Limits this node's use of the origin of keys with a prefix: `PREFIX=N` concurrent updates, `PREFIX=@RATE` per
    /// second, or `PREFIX=N@RATE`. Repeatable or comma-separated; a table in the config file [default: no limit]
    #[arg(long, env = "DATAD_ORIGIN_LIMITS")]
    #[arg(value_name = "PREFIX=LIMIT", value_delimiter = ',')]
    #[arg(value_parser = parse_origin_limit)]
    #[serde(serialize_with = "as_table")]
    origin_limits: Option<Vec<(String, OriginLimit)>>,
    /// How often a node checks the placement of all keys [default: 5m]
    #[arg(long, env = "DATAD_BALANCE_INTERVAL", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    balance_interval: Option<Duration>,
    /// How long a surplus replica is kept [default: 60s]
    #[arg(long, env = "DATAD_TRIM_DELAY", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    trim_delay: Option<Duration>,
    /// How long a stopping node may spend handing off keys that only it holds, and a drain may make no progress;
    /// 0s skips the handoff [default: 10s]
    #[arg(long, env = "DATAD_DRAIN_TIMEOUT", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    drain_timeout: Option<Duration>,
    /// Disk usage above which the node stores no new keys; eviction keeps it halfway to --disk-low [default: 0.9]
    #[arg(long, env = "DATAD_DISK_HIGH", value_name = "FRACTION")]
    disk_high: Option<f64>,
    /// Disk usage that all nodes must reach before keys leave the cache [default: 0.8]
    #[arg(long, env = "DATAD_DISK_LOW", value_name = "FRACTION")]
    disk_low: Option<f64>,
    /// When the last copy of an unpinned key may be evicted: `evict` once the origin confirms that it has the key, `keep`
    /// never, `drop` always; `auto` is like `evict`, but does not ask the web origin of a --mirror [default: auto]
    #[arg(long, env = "DATAD_LAST_COPIES", value_name = "POLICY", value_parser = parse_last_copies)]
    last_copies: Option<LastCopies>,
    /// Limit for the data of this node, such as 500GB or 2TiB, so that it can share a disk [default: the whole disk]
    #[arg(long, env = "DATAD_CACHE_SIZE", value_name = "SIZE")]
    cache_size: Option<u64>,
    /// Requests per second at one holder above which a key is hot and gets extra replicas; 0 disables this [default:
    /// 100]
    #[arg(long, env = "DATAD_HOT_RATE", value_name = "N")]
    hot_rate: Option<u32>,
    /// Extra replicas of a hot key, 0 to 7 [default: 2]
    #[arg(long, env = "DATAD_HOT_REPLICAS", value_name = "N")]
    hot_replicas: Option<usize>,
    /// How long a key stays hot after its request rate drops [default: 60s]
    #[arg(long, env = "DATAD_HOT_HOLD", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    hot_hold: Option<Duration>,
    /// How long a zone keeps an unused extra copy of a key that it has read repeatedly; 0s disables such copies
    /// [default: 24h]
    #[arg(long, env = "DATAD_ZONE_COPY_TTL", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    zone_copy_ttl: Option<Duration>,
    /// Maximum attempts per request, each at a different node, 1 to 8 [default: 3]
    #[arg(long, env = "DATAD_ATTEMPTS", value_name = "N")]
    attempts: Option<usize>,
    /// Timing of gossip and failure detection: `local` (one machine), `lan` (one data centre) or `wan` [default: lan]
    #[arg(long, env = "DATAD_PROFILE", value_name = "NAME", value_parser = parse_profile)]
    profile: Option<ProfileName>,
}

/// Serializes `PREFIX=VALUE` pairs as the table that the config file uses.
fn as_table<T: Serialize, S: Serializer>(pairs: &Option<Vec<(String, T)>>, to: S) -> Result<S::Ok, S::Error> {
    let table: Option<BTreeMap<_, _>> =
        pairs.as_ref().map(|pairs| pairs.iter().map(|(prefix, value)| (prefix, value)).collect());
    table.serialize(to)
}

/// Splits `[PREFIX=]VALUE`.
fn split_prefix(text: &str) -> (&str, &str) {
    let (prefix, value) = text.rsplit_once('=').unwrap_or(("", text));
    (prefix.trim(), value.trim())
}

fn parse_prefix(text: &str) -> Result<(String, usize), String> {
    let (prefix, count) = split_prefix(text);
    let pair = count.parse().ok().filter(|_| text.contains('=')).map(|count| (prefix.to_owned(), count));
    pair.ok_or_else(|| "expected something like github.com/my-org/=3".to_owned())
}

fn parse_refresh(text: &str) -> Result<(String, RefreshPolicy), String> {
    let (prefix, times) = split_prefix(text);
    let time = |text: &str| parse_duration(text).map_err(|error| error.to_string());
    let (interval, bounds) = times.split_once(':').map_or((times, None), |(interval, bounds)| (interval, Some(bounds)));
    let mut policy = RefreshPolicy::every(time(interval)?);
    if let Some(bounds) = bounds {
        let (min, max) = bounds.split_once("..").ok_or("expected bounds like 5m..1d")?;
        policy.min = Some(time(min)?);
        policy.max = Some(time(max)?);
    }
    Ok((prefix.to_owned(), policy))
}

fn parse_origin_limit(text: &str) -> Result<(String, OriginLimit), String> {
    fn number<N: std::str::FromStr>(text: &str) -> Result<Option<N>, String> {
        let wrong = |_| "expected something like github.com/=4, github.com/=4@0.5 or github.com/=@2".to_owned();
        (!text.is_empty()).then(|| text.trim().parse().map_err(wrong)).transpose()
    }
    let (prefix, limits) = split_prefix(text);
    let (concurrency, per_second) = limits.split_once('@').unwrap_or((limits, ""));
    let mut limit = OriginLimit::default();
    limit.concurrency = number(concurrency)?;
    limit.per_second = number(per_second)?;
    Ok((prefix.to_owned(), limit))
}

/// `None` for an empty value, which Kubernetes passes if a pod has no zone label.
type OptionalZone = Option<Zone>;

fn parse_zone(text: &str) -> Result<OptionalZone, ZoneError> {
    (!text.is_empty()).then(|| Zone::new(text)).transpose()
}

fn is_unset(zone: &Option<OptionalZone>) -> bool {
    !matches!(zone, Some(Some(_)))
}

fn parse_last_copies(text: &str) -> Result<LastCopies, String> {
    let parsed: Result<_, serde::de::value::Error> =
        LastCopies::deserialize(text.trim().to_lowercase().into_deserializer());
    parsed.map_err(|_| "expected auto, evict, keep or drop".to_owned())
}

fn parse_profile(text: &str) -> Result<ProfileName, String> {
    let parsed: Result<_, serde::de::value::Error> =
        ProfileName::deserialize(text.trim().to_lowercase().into_deserializer());
    parsed.map_err(|_| "expected local, lan or wan".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_value_is_refused() {
        for wrong in ["soon", "a=1h:5m", "a=1h:5m..soon"] {
            assert!(parse_refresh(wrong).is_err(), "{wrong}");
        }
        for wrong in ["a=many", "a=1@often"] {
            assert!(parse_origin_limit(wrong).is_err(), "{wrong}");
        }
        assert!(parse_prefix("a=many").is_err() && parse_profile("moon").is_err());
        assert!(parse_last_copies("lose").is_err());
    }
}
