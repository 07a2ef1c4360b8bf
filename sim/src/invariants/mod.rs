//! The properties that must always hold, and those that must hold again once all faults have ended.
//! One property a file, named with its number in the design: `s` for safety, `l` for liveness. All
//! are functions of observations ([`crate::model`]) and call nothing else.

pub mod l12_agreement;
pub mod l12_forgotten;
pub mod l12_intents;
pub mod l12_removed;
pub mod l13_replicas;
pub mod l14_new_requests;
pub mod l15_idle;
pub mod l20_one_version;
pub mod l20_refreshed;
pub mod l24_sound;
pub mod l25_events;
pub mod l28_watched;
pub mod l29_listed;
pub mod s01_no_going_back;
pub mod s02_ready_is_there;
pub mod s03_same_owners;
pub mod s04_few_move;
pub mod s05_gentle_copies;
pub mod s05_one_update;
pub mod s05_unwanted;
pub mod s06_copies;
pub mod s06_limits;
pub mod s06_one_fetch;
pub mod s06_waits;
pub mod s07_enough_left;
pub mod s08_full_takes_nothing;
pub mod s08_nothing_lost;
pub mod s09_answers;
pub mod s10_no_strangers;
pub mod s11_bounds;
pub mod s12_holds_at_once;
pub mod s12_stays_forgotten;
pub mod s12_written;
pub mod s13_repairs_go_on;
pub mod s17_gossip;
pub mod s18_all_named;
pub mod s19_nothing_copied;
pub mod s19_remembered;
pub mod s20_pushed;
pub mod s20_updated;
pub mod s21_answered_soon;
pub mod s22_honest;
pub mod s23_not_older;
pub mod s25_events_kept;
pub mod s26_departures;
pub mod s27_once;
pub mod s30_one_actor;
pub mod s31_claims_spread;
pub mod s32_hot_keys;
pub mod s33_deaths;
pub mod s34_refreshes;
pub mod s35_max_age;
pub mod s36_cold_keys;
pub mod s37_zones;
pub(crate) mod s38_readiness;
pub(crate) mod s39_stops_compose;
pub(crate) mod s40_members_kept;
pub(crate) mod s41_cache;
pub(crate) mod s50_durable;
pub(crate) mod s51_outages;

use std::time::Duration;

/// Without faults for this long, a cluster has to behave as if there had never been any: members
/// know each other, connections are up.
pub const CALM: Duration = Duration::from_secs(12);

/// The first 36 of the [`PROPERTIES`]. Its length is part of its type, so it does not grow.
pub const ALL: [(u8, &str); 36] = *PROPERTIES.first_chunk().expect("properties are never removed");

/// The number and the statement of each property.
pub const PROPERTIES: &[(u8, &str)] = &[
    (1, "ledgers: a replica has only what its node wrote, and its version never decreases"),
    (2, "durability: a key is claimed as ready only while it is on disk"),
    (3, "placement: nodes with the same members compute the same distinct owners"),
    (4, "rebalancing: when one node joins or leaves, no key moves between the others"),
    (5, "update limits: concurrency and copy rates hold, and a stalled fetch without waiters is cancelled"),
    (6, "origin load: one fetch of a key at a time, within rate limits; replicas are copied from peers"),
    (7, "eviction: enough replicas remain, and unused copies go first"),
    (8, "drains: full or draining nodes get no new keys, and a leaving node hands off its last copies"),
    (9, "responses: a request ends by its deadline, with the origin's data or a typed error"),
    (10, "authentication: only a node with a valid certificate becomes a member"),
    (11, "resources: no node exits or hangs by itself, and tasks and connections stay bounded"),
    (12, "convergence: members, ledgers and pins agree again, and acknowledged pins and forgets hold"),
    (13, "repair: every key ends up on exactly its owners, unless their disks are full"),
    (14, "recovery: after the faults, a request for any key succeeds at any node"),
    (15, "quiescence: backlogs drain, and traffic and tasks return to their idle level"),
    (17, "gossip size: messages stay within their limit, and omit members that are long dead"),
    (18, "acknowledgements: a pin or forget reports on every member, and an update on every holder"),
    (19, "restarts: a short absence causes no copies, nor does a mass failure while repairs are paused"),
    (20, "updates: holders get at least the version that the origin had when the update was requested"),
    (21, "failover: a request is answered within a second after a holder has become reachable"),
    (22, "status: a node never falsely reports that it has joined, is ready or has all replicas"),
    (23, "monotonic reads: a node serves no older version than before while it can reach the newer one"),
    (24, "scrubbing: damaged and lost copies are found and replaced"),
    (25, "event log: a node's events explain the copies that it has, and survive a kill"),
    (26, "member expiry: a dead member stays listed while it has the only copy of a key"),
    (27, "at most once: a request or message that is not idempotent is never executed twice"),
    (28, "watches: even a slow subscriber ends with the current state"),
    (29, "pagination: a listing has each key once, in order"),
    (30, "actors: fencing tokens increase; during deployments, a key has one instance and keeps its state"),
    (31, "claim propagation: a node learns the keys of all nodes that it reaches, also through others"),
    (32, "hot keys: a popular key gets extra replicas, up to the limit"),
    (33, "failure detection: a crash is noticed soon, and no healthy member is declared dead"),
    (34, "refreshes: keys are refreshed, and deleted ones are dropped, on their configured schedule"),
    (35, "freshness: a response is within its maximum age, or is marked as stale after a failure of the origin"),
    (36, "sick nodes: a cold key is served while one of its first three nodes can fetch and store it"),
    (37, "zones: the replicas of a key are in distinct zones, as far as those have space"),
    (38, "readiness: a node first gets the pins of reachable members, and then stays ready"),
    (39, "scale-down: nodes that stop together hand off their keys, and a lost pinned key is fetched again"),
    (40, "power failures: a restart forgets no member, and does not renew the pause of repairs"),
    (41, "cache invalidation: no later read returns the old value, also after a pause or a healed partition"),
    (42, "cache loads: concurrent reads of a key share one load"),
    (43, "cache replicas: deployments and a single crash cause no further load"),
    (44, "cache availability: neither one sick node nor a full cache fails a read"),
    (45, "cache expiry: an expired value is served only while the database or the cluster fails"),
    (46, "stale reads: a read that has a stale value succeeds within the stale timeout"),
    (47, "changing types: a reader gets all fields of its own type, for its own key"),
    (48, "actor state: deployments and short pauses lose nothing, and every other loss is counted"),
    (49, "actor calls: values arrive unchanged, waiting calls delay no others, and hand_over is the last message"),
    (50, "durable actors: calls are linearizable, and one that was not applied leaves no trace"),
    (
        51,
        "package mirrors: what was installed once can be installed in an outage, and a working origin gives the newest",
    ),
    (52, "availability: 35 s after a single fault, every call at a healthy node succeeds within 5 s"),
    (53, "database load: a single fault neither empties a cache nor multiplies the requests of durable actors"),
    (54, "pods: one starts alone, departed ones are unlisted, no stranger joins, and no loss or stale read is silent"),
    (55, "messages: each that was saved takes effect once, in order for its pair, and no other does"),
    (56, "timers: one fires once, unless it was cancelled or replaced"),
    (57, "outside effects: only a saved message is handled, each time with the same id"),
    (58, "idempotency keys: each has one outcome, and one effect"),
    (59, "backlogs: receivers that hang make no other message or timer late"),
    (60, "crashing handlers: their retries back off, so that the machines stay up"),
    (61, "watched states: each is a saved one, none is repeated or older than the last, and the first is current"),
    (62, "watched states: the newest follows in time, or the stream says that it does not"),
    (63, "messages from transactions: each takes effect once if its transaction commits, and not before it is due"),
    (64, "summaries: each is that of its saved state"),
];
