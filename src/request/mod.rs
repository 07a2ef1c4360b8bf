//! The path of a request, from a client to a provider and back.
//!
//! ```text
//!   entry ---- the provider refuses it ------------------------------------------> response
//!     |------- fresh and in memory: hit -----------------------------------------> response
//!     | policy: idempotent? maximum age?
//!     |------- a current local copy: local --------------------------------------> response
//!     |------- an identical request to a remote holder: coalesced ---------------> response
//!     v
//!   route <-----------------------------------------------------------+
//!     |------- no holder: fetch_on_miss ------------------------------|
//!     |           head_from_origin, early_response -------------------|----------> response
//!     |------- a maximum age: revalidate -> validator -> origin_check |
//!     v                                                               |
//!   attempt: local, or (relay ->) from_peer -> local                  |
//!     |------- failed or slow: the next of the holders ---------------|
//!     v                                                               |
//!   verdict -- outdated: the next holder -----------------------------|
//!     |------- a repository lacks its wants: unstored ----------------|----------> response
//!     |------- incomplete at all holders: fetch_missing --------------+
//!     v
//!   prebuffer, then resume and stall_probe while the body streams ---------------> response
//! ```
//!
//! If only the response can tell its lifetime, and `age` finds it expired, the request is routed again with a maximum age.
//! A file that cannot be stored goes to `pass_through`. If the response has a block map in place of its body, `blocks` routes a request for each block.
//!
//! The decisions are in `core/router`. A request reads snapshots, and waits for an actor only if data must be fetched. If the local
//! data turns out to be missing or damaged, `correct_claim` and `refetch_lost_version` start the repair. A fetch or validation
//! that fails for a reason of the node's own goes through `failover`. A request from a lower tier passes `loop_check` before either,
//! and may end the `backoffs` of its key.
//! What a client gets of a repository before a copy has it becomes a `pending_fetch`, and `absence` asks again for what its origin has lacked.
//! A key that its origin has removed is always validated, and refused unless the origin has it again: see `removal`.
//! A mirror whose client waits for an index asks for the `download_state`.
//! `zone_reads` reports the reads that left the zone.
//! A silent origin raises a `suspicion` on all members, and `origin_verdict` asks them whether it has failed.

mod absence;
mod age;
mod attempt;
pub(crate) mod backoffs;
pub(crate) mod blocks;
pub(crate) mod correct_claim;
pub(crate) mod derived;
pub(crate) mod direct_call;
pub(crate) mod download_state;
mod early_response;
mod entry;
mod export_batch;
pub(crate) mod failover;
mod failure;
pub(crate) mod fetch_missing;
pub(crate) mod fetch_on_miss;
mod from_peer;
mod head_from_origin;
pub(crate) mod hit;
mod holders;
pub(crate) mod local;
mod loop_check;
mod message;
mod origin_check;
mod origin_gate;
pub(crate) mod origin_verdict;
pub(crate) mod partial;
mod pass_through;
pub(crate) mod pending_fetch;
mod policy;
mod prebuffer;
mod refetch_lost_version;
mod relay;
mod removal;
mod removed_parent;
mod replay;
mod restart;
mod resume;
mod retry;
mod revalidate;
mod route;
mod scoped_update;
mod served_body;
mod served_early;
mod stale_refusal;
mod stale_warning;
mod stall_probe;
pub(crate) mod suspicion;
#[cfg(test)]
mod tests;
mod unstored;
mod validator;
pub(crate) mod zone_reads;

pub(crate) use self::{
    early_response::progress_at_peer,
    entry::{complete_for_peer, route},
    export_batch::export_batch,
    from_peer::serve_peer,
    message::{Undelivered, deliver, deliver_to},
    policy::FromObserver,
    relay::pass_on,
    stale_refusal::age_here,
    validator::{ask_origin_here, validate_here},
};
