//! The members of the cluster, and which of them are alive (pure).
//!
//! ```text
//!   observations of each start of a node (observation, node_info) --> roster --> view: members and ring
//!                                                                  ^
//!                        gone, removals: former members, and those that must not be listed
//! ```
//!
//! `mass_failure` decides whether so large a share of the members was lost at once that a node
//! should copy nothing, `seeds` what a node waits for before it has joined, `clocks` which members'
//! clocks are far off, `settings` which members have other settings, `load` how busy each is, and `serves`
//! which members serve the same kind of data.

pub(crate) mod clocks;
mod gone;
mod load;
mod mass_failure;
pub(crate) mod node_info;
mod observation;
mod origin_problem;
mod removals;
mod roster;
mod seeds;
mod serves;
mod settings;
mod view;

pub use self::{
    clocks::ClockDifference,
    load::Load,
    origin_problem::{OriginProblem, OriginProblemKind},
    removals::RemoveError,
    seeds::SeedStatus,
    settings::SettingDifference,
    view::{Member, MemberState, View},
};
pub(crate) use self::{
    clocks::{Clocks, TOLD_EVERY},
    gone::{GONE_MAX, GoneMember, GoneMembers, RemovedMember},
    mass_failure::MassFailure,
    node_info::{AdvertisedState, LedgerDigest, NodeInfo, Role},
    observation::{Departed, Observation},
    removals::REMOVALS_MAX,
    roster::{GONE_GRACE, Roster},
    seeds::{Joining, Unanswered},
    serves::Serves,
    settings::SharedSettings,
};
