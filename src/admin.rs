//! The types with which operators inspect and manage a cluster through a [`Client`](crate::Client).

pub use crate::{
    app::inspect::{ActorInfo, Actors, StoredState},
    client::{
        Condition, DrainError, ForecastError, Holding, KeyEntry, Location, MemberStatus, RemovedMember, RunningUpdate,
        Shortage, Status,
    },
    core::{
        balancer::{IntendedAction, PlannedAction},
        catalog::{DenyRule, IntentAck, IntentError, PendingMember, Pin},
        health::{CertificateKind, Finding, Severity},
        membership::{
            ClockDifference, Load, Obstacle, OriginProblem, OriginProblemKind, RemoveError, SeedStatus,
            SettingDifference,
        },
        placement::{Change, Forecast, NodeForecast},
        registry::HoldingState,
        router::AvoidedPeer,
        updater::LaneStatus,
    },
    operations::{
        drain::{Drained, Draining},
        events::History,
        explain::{Explanation, NodeReport, RingStep, Unanswered},
        update::UpdatedReplica,
    },
    runtime::lifecycle::ActorKind,
};
