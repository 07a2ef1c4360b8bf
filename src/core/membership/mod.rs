//! The members of the cluster, and which of them are alive (pure).
//!
//! ```text
//!   observations of each start of a node (observation, node_info) --> roster --> view: members and ring
//!                                                                  ^
//!                        gone, removals: former members, and those that must not be listed
//! ```
//!
//! `mass_failure` pauses repairs after large losses, and `seeds` decides when a node has joined. `clocks`, `settings`
//! and `serves` detect members with clock skew, different settings or a different kind of data. `load` and
//! `origin_problem` are reports for operators. `local_health` and `suspicions` keep slow members from counting as dead.

mod capabilities;
pub(crate) mod clocks;
mod gone;
mod load;
mod local_health;
mod mass_failure;
pub(crate) mod node_info;
mod observation;
mod obstacle;
pub(crate) mod origin_problem;
mod removals;
mod roster;
mod seeds;
mod serves;
mod services;
mod settings;
mod suspicions;
mod view;

pub(crate) use self::{
    capabilities::Capability,
    clocks::{ANNOUNCE_INTERVAL, Clocks},
    gone::{GONE_MAX, GoneMember, GoneMembers, RemovedMember},
    local_health::LocalHealth,
    mass_failure::MassFailure,
    node_info::{AdvertisedState, LedgerDigest, NodeInfo, Role},
    observation::{Departed, Observation},
    obstacle::Explained,
    removals::REMOVALS_MAX,
    roster::{GONE_GRACE, Roster},
    seeds::Joining,
    serves::Serves,
    services::{ServiceId, Services},
    settings::{SharedSettings, is_origin_setting},
    suspicions::{Detection, Suspicions},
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
