//! Applies deny rules and the minimum age on the node that receives a request.
//!
//! Stored indexes stay as the origin sent them, so a change of the rules or the passing of time needs no fetch.

mod listings;
mod policy;
mod respond;

pub(super) use self::respond::Gate;
