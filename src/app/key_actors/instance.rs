//! One running instance of an actor in memory, as its host sees it.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use super::{
    actor::Activation,
    behavior::{Behavior, Engine},
    method_instance::MethodInstance,
    payload::Payload,
    queued_call::Calls,
    ractor_instance::RactorInstance,
    stop::Stop,
};
use crate::{
    app::common::{Home, meter::Activity},
    provider::BoxError,
};

#[derive(Clone)]
pub(super) enum Instance {
    Methods(Arc<MethodInstance>),
    Ractor(Arc<RactorInstance>),
}

/// The number of a type's instances that start, run or stop on this node.
#[derive(Default)]
pub(super) struct InstanceCount(Arc<AtomicUsize>);

/// Counts one instance until it is dropped.
pub(super) struct CountedInstance(Arc<AtomicUsize>);

impl Instance {
    pub(super) async fn start(
        home: &Home,
        Behavior { protocol, engine, .. }: &Behavior,
        activation: Activation<Payload>,
        calls: Calls,
        activity: Arc<Activity>,
    ) -> Result<Self, BoxError> {
        Ok(match engine {
            Engine::Methods(methods) => {
                Self::Methods(MethodInstance::start(home, protocol, methods, activation, calls, activity))
            }
            Engine::Ractor(actors) => {
                Self::Ractor(RactorInstance::start(home, protocol, actors.clone(), activation, calls, activity).await?)
            }
        })
    }

    /// Returns whether it can end without a call. Its driver then has to wait for [`Self::ended`].
    pub(super) fn runs_by_itself(&self) -> bool {
        matches!(self, Self::Ractor(_))
    }

    /// Completes when an instance that runs by itself has ended. Cancel safe.
    pub(super) async fn ended(&self) {
        match self {
            Self::Methods(_) => pending().await,
            Self::Ractor(instance) => instance.ended().await,
        }
    }

    /// Returns whether a caller waits for a reply whose handler has returned.
    pub(super) fn has_deferred_replies(&self) -> bool {
        matches!(self, Self::Ractor(instance) if instance.has_requests())
    }

    /// Stops it after its running handler, and puts its state into `memory` if that is needed. Its mailbox is closed.
    /// The caller kills it after `limit`.
    pub(super) async fn stop(&self, stop: Stop, limit: Duration, memory: &mut Option<Payload>) {
        match self {
            Self::Methods(instance) => *memory = instance.stop(stop).await,
            Self::Ractor(instance) => instance.stop(stop, limit, memory).await,
        }
    }

    /// Cancels its running handler, and waits for its end.
    pub(super) async fn kill(&self) {
        match self {
            Self::Methods(instance) => instance.kill().await,
            Self::Ractor(instance) => instance.kill().await,
        }
    }

    /// Returns the error or panic that ended it.
    pub(super) fn failure(&self) -> Option<String> {
        match self {
            Self::Methods(instance) => instance.failure(),
            Self::Ractor(instance) => instance.failure(),
        }
    }

    /// Returns the number of its own messages that it has not handled.
    pub(super) fn dropped_messages(&self) -> u64 {
        match self {
            Self::Methods(_) => 0,
            Self::Ractor(instance) => instance.dropped(),
        }
    }

    /// Answers the calls that were left when it ended, unless they can wait for the next instance.
    pub(super) fn turn_away(&self, calls: &Calls) {
        // A ractor actor may end without taking any call, and then the callers have to back off.
        if let Self::Ractor(instance) = self {
            for call in calls.take_all() {
                instance.turn_away(call.answer);
            }
        }
    }
}

impl InstanceCount {
    /// Counts a further instance, unless there already are `limit`.
    pub(super) fn add_below(&self, limit: usize) -> Option<CountedInstance> {
        self.0.try_update(Relaxed, Relaxed, |count| (count < limit).then_some(count + 1)).ok()?;
        Some(CountedInstance(self.0.clone()))
    }
}

impl Drop for CountedInstance {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
