//! Background refreshes (pure): when a held key is due, and whether to believe that its origin has deleted it.
//!
//! **Every holder schedules refreshes, and only the first acts**, so failover needs no agreement. Providers report
//! changes during the update, when that costs nothing.

mod schedule;
mod survey;

pub(crate) use self::{
    schedule::Schedule,
    survey::{Survey, Verdict},
};
