//! Background refreshes (pure): when a held key is due, and whether to believe that its origin has deleted it.

mod schedule;
mod survey;

pub(crate) use self::{
    schedule::Schedule,
    survey::{Survey, Verdict},
};
