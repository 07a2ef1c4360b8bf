//! The task that carries out the [handoff protocol](crate::core::app::handoff) for one key: it claims the key, runs
//! the instance, and offers its state to the next host.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use rand::RngExt;
use tokio::{sync::Notify, task::JoinHandle, time::timeout};
use tracing::{debug, error, warn};

use super::{
    actor::Activation,
    host::{Entry, Host, SUPERSEDED},
    instance::Instance,
    messages::{Claim, Offer, Release, TOO_MANY_INSTANCES},
    payload::Payload,
};
use crate::{
    app::common::{
        Retry,
        calls::{self, Address, Call, WhenFull},
        isolated,
    },
    client::Client,
    core::app::{
        Participant,
        handoff::{Grant, Handoff, Place, Step, Verdict, Vote, needs_second_round},
    },
    key::{Key, NodeName},
    provider::BoxError,
    runtime::Shared,
    util::running_time,
    world,
};

const HAS_ENTRY: &str = "only its driver removes an entry";

/// Why a running instance is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stop {
    Idle,
    Move,
    /// It was started only to show its empty state.
    Probe,
}

/// An instance, and the handle that completes when it has stopped.
type Started = (Arc<Instance>, JoinHandle<()>);

pub(super) struct Driver {
    host: Arc<Host>,
    key: Key,
    changed: Arc<Notify>,
}

impl Driver {
    pub(super) fn new(host: Arc<Host>, key: Key, changed: Arc<Notify>) -> Self {
        Self { host, key, changed }
    }

    /// Runs until the key needs nothing more from this node.
    pub(super) fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.take_steps() => {}
                () = self.host.overdue.cancelled() => {
                    self.host.report_loss(&self.key, "no other node took it before this one stopped");
                    // The entry stays, so that no successor starts beside an instance that is still stopping.
                    self.entry(|entry| entry.answer_callers(&Ok(None)));
                }
            }
        })
    }

    async fn take_steps(&self) {
        let mut retry = Retry::default();
        loop {
            match self.next_step() {
                Step::Claim => {
                    if let Some(grant) = self.claim().boxed().await {
                        self.activate(grant).await;
                        retry = Retry::default();
                        continue;
                    }
                }
                Step::Offer(node, version, handoff) => {
                    self.offer(&node, version, handoff).boxed().await;
                    continue;
                }
                Step::Wait => {}
                Step::Abandon(handoff) => {
                    self.host.discard(&self.key, Some(handoff), "no other node hosts this actor type");
                    continue;
                }
                Step::Done => return,
            }
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = retry.pause(self.shared()) => {}
            }
        }
    }

    fn next_step(&self) -> Step {
        let mut entries = self.host.entries();
        let place = self.host.place(&self.key);
        let entry = entries.get_mut(&self.key).expect(HAS_ENTRY);
        // A caller that is dropped here looks for the host again.
        entry.callers.retain(|caller| place == Place::Here && !caller.is_closed());
        entry.turn.take_if(|_| place == Place::Here);
        let step = entry.slot.next(&place, !entry.callers.is_empty());
        if step == Step::Done {
            entries.remove(&self.key);
        }
        step
    }

    /// Asks all other participants for permission to start, and takes over the state that one of them has.
    async fn claim(&self) -> Option<Grant> {
        let claims =
            if self.entry(|entry| entry.callers.is_empty()) { &self.host.claims } else { &self.host.urgent_claims };
        let permit = claims.acquire().await;
        let group = self.host.group();
        let is_blind = self.shared().lifecycle.awaits_gossip(&group.view) || self.host.may_be_skipped(&group);
        let rivals: Vec<&Participant> = group.rivals().collect();
        let number = self.host.claimed.fetch_add(1, Relaxed) + 1;
        let from = group.on(group.view.me()).map(|me| (me.clone(), number));
        let claim = Claim { from, group: group.digest, version: self.host.protocol.version() };
        let mut votes = self.collect_votes(&rivals, &claim).await;
        if needs_second_round(&votes) {
            votes = self.collect_votes(&rivals, &claim).await;
        }
        drop(permit);
        let is_host =
            self.host.place(&self.key) == Place::Here && !is_blind && self.host.group().digest == group.digest;
        let own_vote = if is_host { self.host.vacancy(&self.key) } else { Vote::Busy };
        votes.push(own_vote);
        if let Some((rival, _)) = rivals.iter().zip(&votes).find(|(_, vote)| **vote == Vote::OtherVersion) {
            let name = self.name();
            let Participant { node, version, .. } = rival;
            let reason = format!(
                "the actor {name} of {} runs as version {version} on {node}; \
                 it changes version when it is idle, or when no node has that version",
                self.key
            );
            self.entry(|entry| entry.answer_callers(&Err(reason)));
        }
        let now = self.shared().context.world.unix_ms();
        let random = self.shared().context.rng().random();
        let mut grant = self.entry(|entry| entry.slot.claimed(&votes, now, random))?;
        self.merge(&mut grant).await;
        for (rival, vote) in rivals.iter().zip(&votes) {
            if let Vote::Parked(theirs) = vote {
                self.release(rival, theirs.fence).await;
            }
        }
        Some(grant)
    }

    /// Returns the vote of each rival. One that does not reply has refused.
    async fn collect_votes(&self, rivals: &[&Participant], claim: &Claim) -> Vec<Vote> {
        let replies = join_all(rivals.iter().map(|rival| self.call(&rival.node, rival.version, claim))).await;
        replies.into_iter().map(|reply| reply.unwrap_or(Vote::Busy)).collect()
    }

    /// Merges the other states that a claim has found into the best one, or reports them as lost.
    async fn merge(&self, grant: &mut Grant) {
        let Some(Handoff { memory: Some(kept), .. }) = &mut grant.predecessor else { return };
        for other in grant.rivals.drain(..).filter(|rival| !rival.is_blank).filter_map(|rival| rival.memory) {
            let merged = isolated(async {
                let newer = self.host.behavior.decode_state(kept)?;
                let older = self.host.behavior.decode_state(&other)?;
                let merged = self.host.behavior.merge(newer.state, older.state).ok_or(SUPERSEDED)?;
                self.report_dropped(newer.dropped_field.or(older.dropped_field));
                Ok(self.encode_state(merged)?)
            });
            match merged.await {
                Ok(merged) => *kept = merged,
                Err(reason) => self.host.report_loss(&self.key, &reason),
            }
        }
    }

    /// Has `holder` delete its copy, so that it cannot come back as outdated state.
    async fn release(&self, holder: &Participant, fence: u64) {
        let mut retry = Retry::default();
        while self.host.group().participants.contains(holder)
            && self.call(&holder.node, holder.version, &Release { fence }).await.is_none()
        {
            retry.pause(self.shared()).await;
        }
    }

    async fn offer(&self, node: &NodeName, version: u16, handoff: Handoff) {
        let permit = self.host.offers.acquire().await;
        if self.entry(|entry| entry.slot.vote(false)) == Vote::Vacant {
            return;
        }
        let verdict = self.call(node, version, &Offer { fence: handoff.fence }).await.unwrap_or(Verdict::Keep);
        drop(permit);
        if verdict == Verdict::Keep {
            // Its claim and release are on their way.
            let _ = timeout(self.shared().context.config.profile.gossip_interval, self.changed.notified()).await;
        } else {
            self.host.note_handoff();
            let released = self.entry(|entry| entry.slot.release(handoff.fence));
            self.host.discard(&self.key, released.filter(|_| verdict == Verdict::Superseded), SUPERSEDED);
        }
    }

    /// Runs an instance until it has stopped.
    async fn activate(&self, grant: Grant) {
        let limit = if grant.predecessor.is_some() { usize::MAX } else { self.host.policy.instances_max };
        let Some(_counted) = self.host.instances.add_below(limit) else { return self.refuse_new(grant) };
        let overdue = async {
            self.must_stop().await;
            running_time::sleep(self.host.home.handoff_timeout).await;
        };
        let started = tokio::select! {
            biased;
            started = isolated(self.start_with_baseline(&grant)).boxed() => started,
            () = overdue => Err("pre_start exceeded the handoff timeout".to_owned()),
        };
        self.host.meter.record_start(&self.key, started.as_ref().err().map(String::as_str));
        let superseded = match started {
            Ok(((instance, ended), blank)) => {
                let fence = grant.fence;
                drop(grant);
                let handoff = self.supervise(&instance, ended, fence).await;
                let handoff =
                    handoff.map(|handoff| Handoff { is_blank: blank.is_some() && handoff.memory == blank, ..handoff });
                self.entry(|entry| entry.slot.stopped(handoff))
            }
            Err(error) => {
                error!(actor = self.name(), key = %self.key, error, "an actor did not start");
                self.entry(|entry| {
                    entry.answer_callers(&Err(format!("the actor did not start: {error}")));
                    entry.slot.start_failed(grant)
                })
            }
        };
        self.host.discard(&self.key, superseded, SUPERSEDED);
    }

    /// Turns away the callers of a new actor, because the node has reached the limit of its type.
    fn refuse_new(&self, grant: Grant) {
        let limit = self.host.policy.instances_max;
        let error =
            format!("{TOO_MANY_INSTANCES}; the limit is {limit}. Add nodes, lower IDLE, or raise INSTANCES_MAX");
        if let Some(times) = self.host.limit_warning.admit(self.shared().context.uptime()) {
            warn!(actor = self.name(), key = %self.key, error, times, "an actor did not start");
        }
        self.host.meter.record_start(&self.key, Some(&error));
        self.entry(|entry| {
            entry.answer_callers(&Err(error));
            entry.slot.start_failed(grant)
        });
    }

    /// Starts the instance. For a blank instance, it also returns the state with which that counts as unchanged.
    async fn start_with_baseline(&self, grant: &Grant) -> Result<(Started, Option<Bytes>), BoxError> {
        let mut blank =
            grant.predecessor.as_ref().filter(|state| state.is_blank).and_then(|state| state.memory.clone());
        if grant.is_stand_in {
            // An actor shows its state only in its last message, so this takes an instance of its own.
            let (probe, ended) = self.start(&Grant { fence: grant.fence - 1, ..grant.clone() }).await?;
            let mut memory = None;
            probe.close();
            self.stop(&probe, ended, Stop::Probe, &mut memory).await;
            blank = memory.and_then(|memory| self.host.behavior.encode_state(memory).ok()).map(|best| best.bytes);
        }
        Ok((self.start(grant).await?, blank))
    }

    async fn start(&self, grant: &Grant) -> Result<Started, BoxError> {
        let mut memory = None;
        let mut dropped_field = None;
        if let Some(Handoff { memory: Some(bytes), version, is_blank, .. }) = &grant.predecessor {
            match self.host.behavior.decode_state(bytes) {
                Ok(decoded) => {
                    memory = Some((decoded.state, *version));
                    dropped_field = decoded.dropped_field.filter(|_| !is_blank);
                }
                // The state stays parked, so that rolling back the deploy recovers it.
                Err(error) if *version == self.host.protocol.version() => {
                    return Err(format!("cannot decode its state; roll back, or increase VERSION: {error}").into());
                }
                Err(error) => self.host.report_loss(&self.key, &format!("it comes from version {version}: {error}")),
            }
        }
        let client = Client::new(self.shared().clone());
        let activation =
            Activation::new(self.key.clone(), grant.fence, memory, client, self.host.home.resources.clone());
        let activity = self.entry(|entry| entry.activity.clone());
        let started = Instance::start(&self.host.home, self.host.behavior.clone(), activation, activity).await?;
        self.report_dropped(dropped_field);
        Ok(started)
    }

    /// Reports a field that a state has lost. The actor continues without it, so that a rollback works.
    fn report_dropped(&self, field: Option<String>) {
        if let Some(field) = field {
            self.host.report_loss(&self.key, &format!("it has moved without `{field}`, which this node's type lacks"));
        }
    }

    /// Encodes a state for its move, and reports a part that this changes.
    fn encode_state(&self, state: Payload) -> Result<Bytes, String> {
        let best = self.host.behavior.encode_state(state).map_err(|error| format!("it cannot be encoded: {error}"))?;
        if let Some(change) = best.change {
            self.host.report_loss(&self.key, &format!("it has moved, but {change}"));
        }
        Ok(best.bytes)
    }

    /// Admits callers until the instance ends or has to. Returns what it leaves to a successor.
    async fn supervise(&self, instance: &Arc<Instance>, mut ended: JoinHandle<()>, fence: u64) -> Option<Handoff> {
        self.entry(|entry| {
            entry.instance = Some(instance.clone());
            entry.answer_callers(&Ok(Some(instance.clone())));
        });
        let stop = tokio::select! {
            biased;
            _ = &mut ended => None,
            () = self.must_stop() => Some(Stop::Move),
            () = instance.idle() => Some(Stop::Idle),
        };
        debug!(actor = self.name(), key = %self.key, ?stop, "an actor stops");
        instance.close();
        let mut memory = None;
        let is_clean = match stop {
            Some(stop) => self.stop(instance, ended, stop, &mut memory).boxed().await,
            None => true,
        };
        self.entry(|entry| entry.instance = None);
        self.count_stop(stop, instance.dropped());
        let failure = instance.failure();
        if let Some(error) = &failure {
            let step = world::Step::ActorFailure { actor: self.name(), error };
            if let Some(delay) = self.shared().context.world.before(step) {
                delay.await;
            }
            error!(actor = self.name(), key = %self.key, error, "an actor failed");
        }
        let memory = match (memory, failure) {
            (Some(memory), _) => self.encode_state(memory),
            (None, Some(error)) => Err(format!("the actor failed: {error}")),
            (None, None) if !is_clean => Err("the actor exceeded the handoff timeout".to_owned()),
            (None, None) if stop == Some(Stop::Move) => Err("the actor did not reply to hand_over".to_owned()),
            (None, None) => return None,
        };
        let memory = memory.inspect_err(|reason| self.host.report_loss(&self.key, reason)).ok();
        let version = self.host.protocol.version();
        (stop == Some(Stop::Move)).then_some(Handoff { fence, version, memory, is_blank: false })
    }

    fn count_stop(&self, stop: Option<Stop>, dropped: u64) {
        let services = &self.shared().context.services;
        if stop == Some(Stop::Idle) && self.host.has_state {
            services.actor_idle_stops.fetch_add(1, Relaxed);
        }
        if dropped > 0 {
            warn!(actor = self.name(), key = %self.key, dropped, "an actor has stopped with messages in its mailbox");
            services.actor_messages_dropped.fetch_add(dropped, Relaxed);
        }
    }

    /// Stops a closed instance, and collects its state for a move. Returns false if it had to be killed.
    async fn stop(
        &self,
        instance: &Instance,
        mut ended: JoinHandle<()>,
        stop: Stop,
        memory: &mut Option<Payload>,
    ) -> bool {
        let graceful = async {
            if stop != Stop::Probe {
                instance.come_to_rest(self.host.home.handoff_timeout / 6).await;
            }
            if stop != Stop::Idle {
                *memory = instance.state().await;
            }
            instance.drop_messages().await;
            instance.actor().stop(None);
            let _ = (&mut ended).await;
        };
        let limit = self.host.home.handoff_timeout;
        let is_clean = running_time::timeout(limit, graceful).await.is_some();
        if !is_clean {
            warn!(actor = self.name(), key = %self.key, ?limit, "killing an actor that exceeded the handoff timeout");
            instance.actor().kill();
            let _ = ended.await;
        }
        is_clean
    }

    /// Completes when the instance has to make way for another one.
    async fn must_stop(&self) {
        while !self.entry(|entry| self.is_due(entry)) {
            self.changed.notified().await;
        }
    }

    fn is_due(&self, entry: &mut Entry) -> bool {
        entry.turn.take_if(|_| self.host.place(&self.key) == Place::Here);
        entry.turn.is_some() || entry.slot.has_rival()
    }

    async fn call<C: Call>(&self, node: &NodeName, version: u16, call: &C) -> Option<C::Reply> {
        let to = Address { node, service: &self.host.protocol.service_id().name, version };
        let reply = calls::send(
            self.shared(),
            to,
            &self.key,
            call,
            self.shared().context.config.request_timeout,
            WhenFull::Wait,
        )
        .await;
        reply.inspect_err(|error| debug!(key = %self.key, %node, call = C::METHOD, %error, "no reply")).ok()
    }

    fn entry<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> T {
        change(self.host.entries().get_mut(&self.key).expect(HAS_ENTRY))
    }

    fn name(&self) -> &'static str {
        self.host.protocol.name()
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.host.home.shared
    }
}
