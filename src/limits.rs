//! Internal batch sizes, capacities and timeouts, which operators do not need to tune.
//!
//! A node gets them from its [`World`](crate::world::World). Production uses the defaults. The simulator randomizes
//! them, because bugs hide at limits: with one change per delta, ten keys are enough to split a ledger across messages.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A limit that can be randomized, as a count or in milliseconds.
trait Drawn: Copy {
    fn to_number(self) -> u64;
    fn from_number(number: u64) -> Self;
}

impl Drawn for usize {
    fn to_number(self) -> u64 {
        self as u64
    }

    fn from_number(number: u64) -> Self {
        Self::try_from(number).unwrap_or(Self::MAX)
    }
}

impl Drawn for Duration {
    fn to_number(self) -> u64 {
        u64::try_from(self.as_millis()).unwrap_or(u64::MAX)
    }

    fn from_number(number: u64) -> Self {
        Self::from_millis(number)
    }
}

macro_rules! limits {
    ($($(#[$attribute:meta])* $name:ident: $kind:ty = $usual:expr, at least $least:expr;)*) => {
        /// A node's internal limits. End a literal with `..Limits::default()`.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct Limits {
            $($(#[$attribute])* pub $name: $kind,)*
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $usual,)* }
            }
        }

        impl Limits {
            /// Creates limits with the values that `choose` returns. It receives each limit's name, minimum and
            /// default. Durations are in milliseconds.
            #[must_use]
            pub fn chosen(mut choose: impl FnMut(&'static str, u64, u64) -> u64) -> Self {
                $(let $name = {
                    let least: $kind = $least;
                    let usual: $kind = $usual;
                    let least = least.to_number();
                    let usual = usual.to_number();
                    <$kind>::from_number(choose(stringify!($name), least, usual).max(least))
                };)*
                Self { $($name,)* }
            }

            /// Checks that no limit is below the minimum that a node needs to make progress.
            ///
            /// # Errors
            /// Names the first such limit and its minimum. Durations are in milliseconds.
            pub fn check(&self) -> Result<(), String> {
                $({
                    let least: $kind = $least;
                    if self.$name < least {
                        return Err(format!("{} must be at least {}", stringify!($name), least.to_number()));
                    }
                })*
                Ok(())
            }
        }
    };
}

limits! {
    /// Ledger changes per message. The default normally takes well under a millisecond to apply, and is far below the
    /// frame size limit.
    delta_changes: usize = 128, at least 1;
    /// Tombstones that a ledger always retains, in addition to one per eight live claims. Each costs about 50 bytes.
    /// More of them let followers be offline longer without a full resync.
    tombstones: usize = 1_024, at least 0;
    /// Keys claimed per batch during the initial scan.
    scan_batch_keys: usize = 128, at least 1;
    /// Keys that the balancer and the refresher process before yielding, and keys per query to an owner. The default
    /// takes well under a millisecond.
    slice_keys: usize = 256, at least 1;
    /// Changed keys that the balancer tracks individually. On overflow, it rescans all keys.
    dirty_keys: usize = 65_536, at least 0;
    /// Capacity of the balancer's copy queue. A rescan finds the overflow again, which is cheap compared with the
    /// copies.
    queue_keys: usize = 65_536, at least 2;
    /// Keys per vouch request, which asks an owner to keep its replicas.
    vouch_keys: usize = 256, at least 1;
    /// Concurrent handoffs while a node stops.
    hand_overs: usize = 16, at least 1;
    /// Maximum hot keys per node. Their names are gossiped.
    hot_keys: usize = 16, at least 1;
    /// Members per message to an observer. Each takes up to a few kilobytes, mostly for hot keys.
    told_members: usize = 32, at least 1;
    /// Page size for iterating over all keys.
    page_keys: usize = 1_024, at least 1;
    /// Page size for pulling a catalog. The default fits in a frame even with the longest keys.
    page_records: usize = 1_024, at least 1;
    /// Obsolete entries that the catalog log tolerates before compaction, in addition to one per live entry.
    log_slack_entries: usize = 1_024, at least 0;
    /// Forgets that a node executes concurrently.
    forgets_at_once: usize = 64, at least 1;
    /// Retention of unpin and forget records. A member that is offline for longer may lose an intent that only it has.
    #[serde(with = "humantime_serde")]
    intent_kept: Duration = Duration::from_secs(7 * 24 * 3600), at least Duration::from_secs(90);
    /// How often expired records are collected.
    #[serde(with = "humantime_serde")]
    collect_interval: Duration = Duration::from_secs(3600), at least Duration::from_secs(30);
    /// How long an owner that vouched for a key keeps its replica. A trim takes half of this at most
    /// after the last owner vouched.
    #[serde(with = "humantime_serde")]
    vouch_hold: Duration = Duration::from_secs(30), at least Duration::from_secs(2);
    /// Response bytes that are buffered before delivery, so that failover during that part is invisible to the client.
    hold_back_bytes: usize = 256 << 10, at least 0;
    /// Time limit for that buffering, counted from the response headers.
    #[serde(with = "humantime_serde")]
    hold_back_time: Duration = Duration::from_millis(500), at least Duration::ZERO;
    /// The QUIC stream receive window. With the default, one stream can fill 8 Gbit/s at a round-trip time of 0.5 ms.
    /// Each request of a stalled client holds this much memory, and quinn retains about a tenth of it with the
    /// connection.
    stream_window_bytes: usize = 512 << 10, at least 16 << 10;
    /// TTL of the cache for small responses from other nodes. A change to the key invalidates its entries.
    #[serde(with = "humantime_serde")]
    repeated_for: Duration = Duration::from_secs(1), at least Duration::ZERO;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_between_the_least_and_the_usual_value_and_survive_a_file() {
        assert_eq!(Limits::chosen(|_, _, usual| usual), Limits::default());
        let mut names = Vec::new();
        let least = Limits::chosen(|name, least, usual| {
            assert!(least < usual, "{name}");
            names.push(name);
            0
        });
        assert_eq!((least.delta_changes, least.vouch_hold), (1, Duration::from_secs(2)));
        let written = toml::to_string(&least).unwrap();
        assert!(names.iter().all(|name| written.contains(name)));
        assert_eq!(toml::from_str::<Limits>(&written).unwrap(), least);
        assert_eq!(least.check(), Ok(()));
        assert_eq!(Limits { slice_keys: 0, ..least }.check(), Err("slice_keys must be at least 1".to_owned()));
    }
}
