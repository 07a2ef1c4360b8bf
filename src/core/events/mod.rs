//! What a node remembers of what happened to the members, to its own copies of keys and to their
//! intents, each event with the earlier one that caused it (pure).
//!
//! | file | concern |
//! | --- | --- |
//! | `event` | an event as programs read it, and as it is on disk and on its way between nodes |
//! | `what` | what can happen, and what a change of a member or of this node's claims tells |
//! | `log` | the last events of this node, and which of them caused a new one |
//! | `feed` | the last events of all nodes, for those who watch |
//!
//! **Events have one text form**, so nodes can forward unknown kinds. Claim events come from the registry, which knows
//! their order.

mod event;
mod feed;
mod log;
mod what;

pub use self::event::{Cause, Event};
pub(crate) use self::{
    feed::{Feed, LastRead, Part},
    log::EventLog,
    what::{What, Why, of_claim, of_member},
};
