//! The settings of the library: each field of [`NodeConfig`] is a flag and a variable of the same
//! name.
//!
//! Nothing here is read one by one. The flags are written as a table, and [`NodeConfig`] is read
//! from it, so a field with a flag cannot be forgotten.
//!
//! [`NodeConfig`]: datad_gossip::config::NodeConfig

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use clap::Args;
use datad_gossip::config::{LastCopies, ProfileName, RefreshPolicy, UpstreamLimit};
use serde::{Deserialize, Serialize, Serializer, de::IntoDeserializer};

#[derive(Args, Clone, Default, Serialize)]
pub(crate) struct NodeOptions {
    /// UDP address for the other nodes [default: port 8400 of all interfaces]
    #[arg(long, env = "DATAD_LISTEN", value_name = "UDP")]
    listen: Option<SocketAddr>,
    /// UDP address that the other nodes use, if it differs from --listen [default: if --listen is
    /// every interface, the address of this machine on the route to the seeds]
    #[arg(long, env = "DATAD_ADVERTISE", value_name = "UDP")]
    advertise: Option<SocketAddr>,
    /// `host:port` of another node; repeat it, or use commas. The first node of a cluster has none
    #[arg(long = "seed", env = "DATAD_SEED", value_name = "ADDR", value_delimiter = ',')]
    seeds: Option<Vec<String>>,
    /// Live members, this node included, that a started node waits for before it is ready [default:
    /// none]
    #[arg(long, env = "DATAD_EXPECT_MEMBERS", value_name = "N")]
    expect_members: Option<usize>,
    /// Name of the cluster; nodes of another one never join, even with the same key or authority. The same on all nodes
    /// [default: none]
    #[arg(long, env = "DATAD_CLUSTER", value_name = "C", help_heading = "Membership (a key, or all of --tls-*)")]
    cluster: Option<String>,

    /// How many nodes keep each key, 1 to 8; the same on all nodes [default: 2]
    #[arg(long, env = "DATAD_REPLICAS", value_name = "R", help_heading = "Tuning")]
    replicas: Option<usize>,
    /// `PREFIX=R`: how many nodes keep the keys with this prefix, instead of --replicas; the same
    /// on all nodes. Repeat it, or use commas; in a file, a table
    #[arg(long = "prefix-replicas", env = "DATAD_PREFIX_REPLICAS", value_name = "PREFIX=R", value_delimiter = ',')]
    #[arg(value_parser = parse_prefix, help_heading = "Tuning")]
    #[serde(serialize_with = "as_table")]
    prefix_replicas: Option<Vec<(String, usize)>>,
    /// Weight of this node, to which its share of the keys is proportional, 0 to 1000 [default:
    /// 100]
    #[arg(long, env = "DATAD_WEIGHT", value_name = "N", help_heading = "Tuning")]
    weight: Option<u32>,
    /// Updates that run at once, 1 to 1024 [default: 4]
    #[arg(long, env = "DATAD_UPDATERS", value_name = "U", help_heading = "Tuning")]
    updaters: Option<usize>,
    /// How many of the updates at once restore or move replicas, 1 to 1024 [default: 3, which
    /// leaves one to requests]
    #[arg(long, env = "DATAD_REPAIRS", value_name = "N", help_heading = "Tuning")]
    repairs: Option<usize>,
    /// Bytes per second that are copied from other nodes to restore or move replicas; 0: no limit
    /// [default: no limit]
    #[arg(long, env = "DATAD_REPAIR_BYTES_PER_SECOND", value_name = "N", help_heading = "Tuning")]
    repair_bytes_per_second: Option<u64>,
    /// Updates that may wait [default: 10000]
    #[arg(long, env = "DATAD_UPDATE_QUEUE", value_name = "N", help_heading = "Tuning")]
    update_queue: Option<usize>,
    /// How long an update may run without any progress [default: 10m]
    #[arg(long, env = "DATAD_UPDATE_TIMEOUT", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    update_timeout: Option<Duration>,
    /// How long a request waits for a key that is being fetched [default: 60s]
    #[arg(long, env = "DATAD_REQUEST_PATIENCE", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    request_patience: Option<Duration>,
    /// How long a fetch may stand still once no request waits for it [default: 30s]
    #[arg(long, env = "DATAD_STALLED_FETCH_PATIENCE", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    stalled_fetch_patience: Option<Duration>,
    /// How long a request waits for the origin to confirm that a copy is current [default: 3s]
    #[arg(long, env = "DATAD_VALIDATION_TIMEOUT", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    validation_timeout: Option<Duration>,
    /// How long to remember that the origin lacks or refuses a key [default: 30s]
    #[arg(long, env = "DATAD_NOT_FOUND_TTL", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    not_found_ttl: Option<Duration>,
    /// How long a node has to be dead before its keys are copied to others [default: 60s]
    #[arg(long, env = "DATAD_REPAIR_DELAY", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    repair_delay: Option<Duration>,
    /// How long a dead member stays on the list; longer if only it has some key [default: 7days]
    #[arg(long, env = "DATAD_DEAD_KEPT", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    dead_kept: Option<Duration>,
    /// If more than this share of the members is lost at once, the loss does not cause copies, 0.0
    /// to 1.0 [default: 0.5]
    #[arg(long, env = "DATAD_MASS_FAILURE_SHARE", value_name = "SHARE", help_heading = "Tuning")]
    mass_failure_share: Option<f64>,
    /// How long a loss counts towards that share, and the longest suspension of repairs [default:
    /// 30m]
    #[arg(long, env = "DATAD_MASS_FAILURE_PAUSE", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    mass_failure_pause: Option<Duration>,
    /// `PREFIX=TIME`: how often held keys with this prefix are refreshed from their origin; without
    /// a prefix, all keys; the same on all nodes. `1h:5m..1d` goes down to 5m for keys that change,
    /// and up to 1d for others; `0s` is never. Repeat it, or use commas; in a file, a table
    /// [default: `5m:1m..1h` with --git, never with --files]
    #[arg(long, env = "DATAD_REFRESH", value_name = "PREFIX=TIME", value_delimiter = ',')]
    #[arg(value_parser = parse_refresh, help_heading = "Tuning")]
    #[serde(serialize_with = "as_table")]
    refresh: Option<Vec<(String, RefreshPolicy)>>,
    /// How long copies stay after the origin has deleted a key; 0s: for good [default: 0s]
    #[arg(long, env = "DATAD_DROP_DELETED", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    drop_deleted: Option<Duration>,
    /// The time within which a node reads all its data once to find damage; 0s: never [default:
    /// 30days]
    #[arg(long, env = "DATAD_SCRUB_INTERVAL", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    scrub_interval: Option<Duration>,
    /// Bytes per second that it reads for that; 0: no limit [default: 50000000]
    #[arg(long, env = "DATAD_SCRUB_BYTES_PER_SECOND", value_name = "N", help_heading = "Tuning")]
    scrub_bytes_per_second: Option<u64>,
    /// `PREFIX=N`, `PREFIX=N@RATE`, `PREFIX=@RATE`: for keys with this prefix, how many updates of
    /// this node use the origin at once, and how many start in a second. Repeat it, or use commas;
    /// in a file, a table [default: no limit]
    #[arg(long, env = "DATAD_UPSTREAMS", value_name = "PREFIX=LIMIT", value_delimiter = ',')]
    #[arg(value_parser = parse_upstream, help_heading = "Tuning")]
    #[serde(serialize_with = "as_table")]
    upstreams: Option<Vec<(String, UpstreamLimit)>>,
    /// How often a node checks all keys [default: 5m]
    #[arg(long, env = "DATAD_BALANCE_INTERVAL", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    balance_interval: Option<Duration>,
    /// How long a surplus replica is kept [default: 60s]
    #[arg(long, env = "DATAD_TRIM_DELAY", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    trim_delay: Option<Duration>,
    /// How long a node that has to stop hands over keys that only it holds; 0s hands over nothing
    /// [default: 10s]
    #[arg(long, env = "DATAD_DRAIN_TIMEOUT", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    drain_timeout: Option<Duration>,
    /// Share of the disk above which the node takes no new keys and gives up copies that others
    /// have too [default: 0.9]
    #[arg(long, env = "DATAD_DISK_HIGH", value_name = "SHARE", help_heading = "Tuning")]
    disk_high: Option<f64>,
    /// Share of the disk below which it takes new keys again [default: 0.8]
    #[arg(long, env = "DATAD_DISK_LOW", value_name = "SHARE", help_heading = "Tuning")]
    disk_low: Option<f64>,
    /// When all nodes are full, what happens to the only copies of keys that are not pinned:
    /// `evict` gives up the least recently used ones that the origin still has, `keep` refuses new
    /// keys [default: evict]
    #[arg(long, env = "DATAD_LAST_COPIES", value_name = "WHAT", value_parser = parse_last_copies)]
    #[arg(help_heading = "Tuning")]
    last_copies: Option<LastCopies>,
    /// Requests per second at one holder that make a key hot, so that more nodes keep it for a
    /// while; 0: never [default: 100]
    #[arg(long, env = "DATAD_HOT_RATE", value_name = "N", help_heading = "Tuning")]
    hot_rate: Option<u32>,
    /// How many extra nodes keep a hot key, 0 to 7 [default: 2]
    #[arg(long, env = "DATAD_HOT_REPLICAS", value_name = "N", help_heading = "Tuning")]
    hot_replicas: Option<usize>,
    /// How long a key stays hot after its requests become fewer [default: 60s]
    #[arg(long, env = "DATAD_HOT_HOLD", value_name = "TIME", help_heading = "Tuning")]
    #[arg(value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde::option")]
    hot_hold: Option<Duration>,
    /// Attempts of one request at different nodes, 1 to 8 [default: 3]
    #[arg(long, env = "DATAD_ATTEMPTS", value_name = "N", help_heading = "Tuning")]
    attempts: Option<usize>,
    /// Pace of gossip: `local` (one machine), `lan` (one data centre) or `wan` [default: lan]
    #[arg(long, env = "DATAD_PROFILE", value_name = "NAME", value_parser = parse_profile, help_heading = "Tuning")]
    profile: Option<ProfileName>,
}

/// Pairs on the command line are a table in a file.
fn as_table<T: Serialize, S: Serializer>(pairs: &Option<Vec<(String, T)>>, to: S) -> Result<S::Ok, S::Error> {
    let table: Option<BTreeMap<_, _>> =
        pairs.as_ref().map(|pairs| pairs.iter().map(|(prefix, value)| (prefix, value)).collect());
    table.serialize(to)
}

fn parse_prefix(text: &str) -> Result<(String, usize), String> {
    let pair = text.rsplit_once('=').and_then(|(prefix, count)| Some((prefix.to_owned(), count.parse().ok()?)));
    pair.ok_or_else(|| "expected something like github.com/my-org/=3".to_owned())
}

fn parse_refresh(text: &str) -> Result<(String, RefreshPolicy), String> {
    let (prefix, times) = text.rsplit_once('=').unwrap_or(("", text));
    let time = |text: &str| {
        humantime::parse_duration(text)
            .map_err(|error| format!("{error}; expected something like github.com/=10m or 1h:5m..1d"))
    };
    let (interval, bounds) = times.split_once(':').map_or((times, None), |(interval, bounds)| (interval, Some(bounds)));
    let mut policy = RefreshPolicy::every(time(interval)?);
    if let Some(bounds) = bounds {
        let (min, max) = bounds.split_once("..").ok_or("expected bounds like 5m..1d")?;
        (policy.min, policy.max) = (Some(time(min)?), Some(time(max)?));
    }
    Ok((prefix.to_owned(), policy))
}

fn parse_upstream(text: &str) -> Result<(String, UpstreamLimit), String> {
    fn number<N: std::str::FromStr>(text: &str) -> Result<Option<N>, String> {
        let wrong = |_| "expected something like github.com/=4, github.com/=4@0.5 or github.com/=@2".to_owned();
        (!text.is_empty()).then(|| text.parse().map_err(wrong)).transpose()
    }
    let (prefix, limits) = text.rsplit_once('=').unwrap_or(("", text));
    let (concurrency, per_second) = limits.split_once('@').unwrap_or((limits, ""));
    let mut limit = UpstreamLimit::default();
    (limit.concurrency, limit.per_second) = (number(concurrency)?, number(per_second)?);
    Ok((prefix.to_owned(), limit))
}

fn parse_last_copies(text: &str) -> Result<LastCopies, String> {
    let parsed: Result<_, serde::de::value::Error> = LastCopies::deserialize(text.into_deserializer());
    parsed.map_err(|_| "expected evict or keep".to_owned())
}

fn parse_profile(text: &str) -> Result<ProfileName, String> {
    let parsed: Result<_, serde::de::value::Error> = ProfileName::deserialize(text.into_deserializer());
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
            assert!(parse_upstream(wrong).is_err(), "{wrong}");
        }
        assert!(parse_prefix("a=many").is_err() && parse_profile("moon").is_err());
        assert!(parse_last_copies("lose").is_err());
    }
}
