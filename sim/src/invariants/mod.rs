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

use std::time::Duration;

/// Without faults for this long, a cluster has to behave as if there had never been any: members
/// know each other, connections are up.
pub const CALM: Duration = Duration::from_secs(12);

/// The properties with their statements.
pub const ALL: [(u8, &str); 39] = [
    (1, "a view of a node's ledger contains only what that node wrote, and never goes back"),
    (2, "a key is claimed as ready only while it is durably there"),
    (3, "nodes with the same members compute the same owners, distinct, as many as there should be"),
    (4, "when one node joins or leaves, no key moves between two that stayed"),
    (
        5,
        "updates stay within their number, and at most one runs for a key; copies leave an updater to requests, \
         and keep to their rate; a fetch that hangs ends when no request waits for it",
    ),
    (
        6,
        "at most one fetch of a key from the upstream is in flight among nodes that can talk, none begins before the \
         time that the upstream has set or beyond the limits that its operator has set, further replicas are copies, \
         and a crash causes no fetch within the repair delay, and none of a disposable key",
    ),
    (
        7,
        "dropping a replica leaves enough others, and on a full disk at least one unless the key may be evicted; \
         unused copies go first, and no surplus one while nodes disagree about their number",
    ),
    (
        8,
        "a node that is full or drains gets no new keys, and one that drains does not leave as the last live holder of a key \
         that may not be evicted; a node that stops hands over such keys",
    ),
    (9, "a request ends in time, with what was published or with a typed error"),
    (10, "only a node that can prove it is a member"),
    (11, "nodes neither end nor fail by themselves, and tasks and connections stay within bounds"),
    (12, "members, ledgers and pins become identical again, and acknowledged intents hold; forgotten keys stay away"),
    (13, "every key is on its owners again, and nowhere else, unless their disks are full; until then, copies go on"),
    (14, "a new request for any key succeeds at any node"),
    (15, "backlogs drain, and traffic and tasks return to their idle level"),
    (17, "gossip carries the live members, and those that ended a moment ago; no message exceeds its limit"),
    (18, "the answer to an intent names every member, and that to an update every holder"),
    (
        19,
        "a short absence causes no copies, and neither does a mass failure until its pause is over; after a restart, the \
         others still know which copies a node has",
    ),
    (
        20,
        "after an update, nodes have the version that the upstream had when it was requested, and soon all holders \
         have the same; refreshes go on",
    ),
    (21, "a request that a reachable holder can answer is answered within a second of that becoming true"),
    (
        22,
        "a node says neither that it has joined, nor that it is ready, nor that no key lacks replicas while that is not true",
    ),
    (23, "clients of a node get no older version than before while a node with the newer one can answer"),
    (24, "nodes find damaged and lost copies, and have them made anew"),
    (25, "replaying the events of a node leads to the copies that it has, and it still knows them when it was killed"),
    (26, "a dead member leaves the list of members by itself only when others have all of its keys"),
    (27, "a request or message that must not be repeated reaches one provider or handler, once"),
    (28, "who reads what changes ends with the present state, however slow it was"),
    (29, "the pages of a listing have each key that there is once, in order"),
    (
        30,
        "an actor of a key has a number of its own, above that of the one before; while nodes only come and go as they \
         should, it is alone, and knows what that one handed over",
    ),
    (31, "also while faults last, a node soon knows what the nodes have that it reaches, directly or through others"),
    (32, "a key that is requested very often gets more replicas, within their limit"),
    (33, "nodes soon notice that a member has died, and take no healthy one for dead"),
    (34, "keys are refreshed as often as their policy says, and those that the upstream has deleted go when it says"),
    (35, "a response is no older than its maximum age, or is marked as stale because its validation failed"),
    (36, "a request for a cold key succeeds while one of its first three nodes can reach the upstream and store it"),
    (37, "the replicas of a key are in distinct zones, as far as zones with space exist"),
    (
        38,
        "a node is ready only with the pins of the members that it reaches, a former member also alone, and it stays ready",
    ),
    (
        39,
        "nodes that stop together hand off their keys, and a lost pinned key is fetched even while repairs are paused",
    ),
    (40, "a restart forgets no member, and does not renew the pause after a mass failure"),
];
