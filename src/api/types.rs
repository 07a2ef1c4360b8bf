//! The JSON types of the admin API under `/-/`, shared by the gateway and the command line.
//!
//! They are separate types: programs rely on the names here, and the public types of the library
//! may change without them. What must hold, for nodes and command lines of different versions:
//! - A field keeps its name and meaning. A new one has a default, because an older node does not
//!   send it.
//! - States and similar values are text, because a newer node may send one that this version does
//!   not know.
//! - A field without a value is left out if it always was, and is `null` everywhere else.
//!
//! | file | documents of |
//! | --- | --- |
//! | `status` | `/-/status`, and `/-/keys?under_replicated=true` |
//! | `members` | `/-/members`, removing and draining |
//! | `keys` | `/-/locate`, `/-/history`, `/-/pins`, `/-/deny`, `/-/update`, `/-/webhook` |
//! | `mirrors`, `client_settings` | `/-/mirrors` |
//! | `usage`, `space` | `/-/usage`, `/-/space` |
//! | `app`, `actors` | `/-/app`, `/-/actors` |
//! | `plan` | `/-/plan` |
//! | `recording` | `/-/requests`, and the file that `record` makes of it |
//!
//! The `schema` module adds the constraints that `/-/openapi.json` cannot derive.

pub use super::{
    actors::{Actor, ActorIds, ActorMessage, ActorMessages, ActorState, Discarded, DiscardedAll},
    app::{ActorError, ActorFigures, ActorQueue, ActorSummary, App, CacheFigures, CacheSummary, DurableFigures},
    keys::{
        Children, Covered, Data, DenyRule, Explanation, History, Holding, IntentAck, Listed, Location, NodeReport, Pin,
        PlannedAction, RingStep, Started, Unanswered, Unconfirmed, UpdateResult, UpdatedKey, UpdatedKeys,
        UpdatedReplica,
    },
    members::{Drained, Member, Reloaded, RemovedMember},
    plan::{Plan, PlannedNode},
    recording::{Answered, Recorded},
    space::{SourceSpace, Space, SpaceUsed},
    status::{
        Avoided, Clock, Disk, Draining, Finding, Lane, OriginProblem, RunningUpdate, Seed, Setting, Shortage, Status,
    },
    usage::{Latency, OriginState, SourceUsage, Usage, UsageCounts, UsageMinute},
};
pub use crate::provider::{
    header_names::REDACTED,
    problem::{Attempt, Problem},
};
