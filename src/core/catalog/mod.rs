//! The catalog: the intents of clients for keys, as opposed to the claims of nodes (pure). Pins and
//! forgets, for every node's disk.
//!
//! `intent` defines a record, `hlc` its timestamp, `state` the merged set, `policy` the index for readers, `frames` the
//! disk format, and `acknowledged` the public results. A `removal` is an origin's intent: the nodes record it like a pin.
//!
//! **The promise.** A node acknowledges a pin, unpin or forget when it is on its own disk and it has asked every other
//! member to record it too. The reply names the members that have written it, those that have not, and why. The latter
//! catch up by themselves. So an acknowledged intent survives kill -9 of all nodes at once.
//!
//! - **Catalog tombstones expire after a week, if all members are alive and agree.** A floor then marks older records
//!   as obsolete. An intent known only to a member that was cut off and forgotten for that long is lost. A damaged log
//!   drops its floor, or peers would discard the records that it lost.
//! - **A node sends its forget to a peer before copying from it**, because only the peer knows whether its copy
//!   predates the forget.

mod acknowledged;
pub(crate) mod frames;
mod hlc;
mod intent;
mod policy;
mod removal;
pub(crate) mod state;

pub use self::acknowledged::{DenyRule, IntentAck, IntentError, PendingMember, Pin};
pub(crate) use self::{
    frames::Entry,
    hlc::{HlcTimestamp, HybridClock},
    intent::{Intent, KeyPattern, REASON_BYTES_MAX, Record, Register, Stamp, is_pattern},
    policy::PolicyIndex,
    removal::{OriginAnswer, Refusal, Removal},
    state::{Catalog, Page},
};
