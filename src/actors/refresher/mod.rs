//! The refresher: `actor` refreshes held keys in the background, and `survey` checks an origin before deleted keys are
//! dropped.

mod actor;
mod survey;

pub(crate) use self::actor::{Arguments, Refresher};
use crate::runtime::shared::parts;

parts! {
    /// The parts of the node that the refresher uses.
    pub(crate) struct Parts {
        takes: context, lookup, routing;
        asks: registry;
    }
}
