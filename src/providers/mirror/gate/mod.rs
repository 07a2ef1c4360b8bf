//! Applies deny rules, the minimum age and steering in an outage on the node that receives a request.
//!
//! Stored indexes stay as the origin sent them, so a change of the rules or the passing of time needs no fetch.

mod listings;
mod policy;
mod respond;
mod steered;
mod steering;
mod view;

pub(super) use self::respond::Gate;
