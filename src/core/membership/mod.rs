//! The members of the cluster, and which of them are alive (pure).
//!
//! ```text
//!   observations of each start of a node (observation, node_info) --> roster --> view: members and ring
//!                                                                  ^
//!                        gone, removals: former members, and those that must not be listed
//! ```
//!
//! `mass_failure` pauses repairs after large losses, and `seeds` and `newcomer` decide when a node has joined. `clocks`, `settings`
//! and `serves` detect members with clock skew, different settings or a different kind of data. `load` and
//! `origin_problem` are reports for operators. `local_health` and `suspicions` keep slow members from counting as dead.
//! `stalls` and `absences` take one that keeps stalling out of its actor types and caches.
//!
//! - **Gossip carries only live members**, because chitchat panics if its identities exceed a datagram. The roster
//!   remembers the dead for a week, since they may return with forgotten keys. Occasional gossip to them heals
//!   partitions without seeds.
//! - **Our transport compresses large gossip messages**, because chitchat compresses only deltas, and most bytes are in
//!   the digest.
//! - **A late node suspects others later** (`core/membership/local_health.rs`, after Lifeguard). chitchat's threshold
//!   is fixed, so `core/membership/suspicions.rs` adds a grace period to its verdict. The node also gossips that
//!   period, because punctual peers would otherwise declare it dead.
//! - **Overload delays requests before it refuses them** (`runtime/load_shedder.rs`). A waiting request takes no CPU
//!   time, and a refusal would fail a build. Gossip streams have priority on a connection.
//! - **Removals spread as tombstones**, or peers would report the member again. A node cut off for over a day can still
//!   revive one.
//! - **Observers follow two members instead of gossiping.** They add no gossip, but are unlisted and notice deaths one
//!   hop later.
//! - **Data moves only after membership has settled**, because plans based on a partial view are undone at once. A
//!   joining node's wait is capped, since each node that starts serving changes the ring again.
//! - **Serving and ready differ.** A node without reachable seeds serves, because it may have the last copy. It
//!   becomes ready only if it has been a member (`readiness`), or if it is disposable and its own only seed (`seeds`).
//! - **Stopped and dead nodes stay on the ring** for `repair_delay`, so a restart moves nothing. After a mass failure
//!   they stay until enough return, which suspends repairs without a rule in the balancer.
//! - **A node that lost its disk and clock** learns its last incarnation from peers, and takes a later one, as in SWIM.
//! - **Provider kinds and clocks are gossiped**, which needs no change to the hello. Kinds are by prefix, to allow
//!   rolling changes.

mod absences;
pub(crate) mod address;
mod capabilities;
pub(crate) mod clocks;
mod gone;
mod hosted;
mod load;
mod local_health;
mod mass_failure;
mod newcomer;
pub(crate) mod node_info;
mod observation;
mod obstacle;
pub(crate) mod origin_problem;
mod pacing;
mod readiness;
mod removals;
mod roster;
mod running_time;
mod saved;
mod seeds;
mod serves;
mod settings;
mod stalls;
mod store_report;
mod suspicions;
mod view;

pub(crate) use self::{
    absences::{Absence, Absences},
    capabilities::Capability,
    clocks::{ANNOUNCE_INTERVAL, Clocks},
    gone::{GONE_MAX, GoneMember, GoneMembers, RemovedMember},
    hosted::{ServiceId, Services},
    local_health::{LocalHealth, grace_max},
    mass_failure::MassFailure,
    newcomer::Newcomer,
    node_info::{AdvertisedState, LedgerDigest, NodeInfo, Role},
    observation::{Departed, Observation},
    obstacle::Explained,
    pacing::Pacing,
    readiness::{Startup, lone_start_delay},
    removals::REMOVALS_MAX,
    roster::{GONE_GRACE, Roster, UNLISTED_MAX, Unlisted},
    running_time::RunningTime,
    saved::SavedRoster,
    seeds::{Joining, Solitude},
    serves::Serves,
    settings::{SharedSettings, is_origin_setting},
    stalls::{Stalls, Substitute},
    store_report::{StoreRank, StoreReport},
    suspicions::{Detection, SignOfLife, Suspicions, detection_time_max, heartbeat_interval_max},
};
pub use self::{
    clocks::ClockDifference,
    load::Load,
    obstacle::Obstacle,
    origin_problem::{OriginProblem, OriginProblemKind},
    removals::RemoveError,
    seeds::SeedStatus,
    settings::SettingDifference,
    view::{Member, MemberState, View},
};
