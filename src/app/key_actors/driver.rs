//! The task that carries out the [handoff protocol](crate::core::app::handoff) for one key: it claims the key, runs
//! the instance, and offers its state to the next host.
//!
//! While an instance only waits for calls, its driver ends. The next event that needs a driver [starts another](Host::wake_driver).

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use rand::RngExt;
use tokio::{sync::Notify, time::timeout};
use tracing::{debug, error, warn};

use super::{
    actor::Activation,
    host::{Entry, Host, Running, SUPERSEDED},
    instance::Instance,
    messages::{Claim, Offer, Release, TOO_MANY_INSTANCES},
    payload::Payload,
    queued_call::{Calls, now},
    stop::Stop,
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
const HAS_INSTANCE: &str = "only its driver removes an instance";

/// What the driver of a running instance does next.
enum Review {
    Stop(Stop),
    /// It waits for the instance to end, or for a change.
    Watch,
    /// It ends, and the instance stays.
    Rest,
}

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
                    self.turn_calls_away();
                }
            }
        })
    }

    async fn take_steps(&self) {
        let mut retry = Retry::default();
        loop {
            if let Some(instance) = self.entry(|entry| Some(entry.running.as_ref()?.instance.clone())) {
                let Some(stop) = self.supervise(&instance).await else { return };
                self.retire(&instance, stop).boxed().await;
            }
            match self.next_step() {
                Step::Claim => {
                    if let Some(grant) = self.claim().boxed().await {
                        self.activate(grant).boxed().await;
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
        let misplaced = if place == Place::Here { Vec::new() } else { entry.calls.take_all() };
        entry.turn.take_if(|_| place == Place::Here);
        let step = entry.slot.next(&place, entry.calls.has_calls());
        if step == Step::Done {
            entries.remove(&self.key);
        }
        drop(entries);
        for call in misplaced {
            call.answer.redirect();
        }
        step
    }

    /// Asks all other participants for permission to start, and takes over the state that one of them has.
    async fn claim(&self) -> Option<Grant> {
        let claims = if self.calls().has_calls() { &self.host.urgent_claims } else { &self.host.claims };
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
            self.fail_calls(&reason);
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
                let newer = (self.host.behavior.memory.decode)(kept)?;
                let older = (self.host.behavior.memory.decode)(&other)?;
                let merged = (self.host.behavior.merge)(newer.state, older.state).ok_or(SUPERSEDED)?;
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

    /// Starts an instance, and opens the mailbox for it.
    async fn activate(&self, grant: Grant) {
        let limit = if grant.predecessor.is_some() { usize::MAX } else { self.host.behavior.instances_max };
        let Some(counted) = self.host.instances.add_below(limit) else { return self.refuse_new(grant) };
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
        match started {
            Ok((instance, blank)) => {
                let blank = blank.map(Box::new);
                let running = Running {
                    instance: instance.clone(),
                    fence: grant.fence,
                    blank,
                    is_moving: false,
                    _counted: counted,
                };
                let shift = self.entry(|entry| {
                    entry.running = Some(running);
                    entry.calls.open(now())
                });
                if let Some(shift) = shift {
                    self.host.prepare_worker(instance, shift).spawn();
                }
            }
            Err(error) => {
                error!(actor = self.name(), key = %self.key, error, "an actor did not start");
                self.fail_calls(&format!("the actor did not start: {error}"));
                let superseded = self.entry(|entry| entry.slot.start_failed(grant));
                self.host.discard(&self.key, superseded, SUPERSEDED);
            }
        }
    }

    /// Turns away the callers of a new actor, because the node has reached the limit of its type.
    fn refuse_new(&self, grant: Grant) {
        let limit = self.host.behavior.instances_max;
        let error =
            format!("{TOO_MANY_INSTANCES}; the limit is {limit}. Add nodes, lower IDLE, or raise INSTANCES_MAX");
        if let Some(times) = self.host.limit_warning.admit(self.shared().context.uptime()) {
            warn!(actor = self.name(), key = %self.key, error, times, "an actor did not start");
        }
        self.host.meter.record_start(&self.key, Some(&error));
        self.fail_calls(&error);
        self.entry(|entry| entry.slot.start_failed(grant));
    }

    /// Starts the instance. For a blank instance, it also returns the state with which that counts as unchanged.
    async fn start_with_baseline(&self, grant: &Grant) -> Result<(Instance, Option<Bytes>), BoxError> {
        let mut blank =
            grant.predecessor.as_ref().filter(|state| state.is_blank).and_then(|state| state.memory.clone());
        if grant.is_stand_in {
            // An actor shows its state only in its last message, so this takes an instance of its own.
            let probe = self.start(&Grant { fence: grant.fence - 1, ..grant.clone() }).await?;
            let mut memory = None;
            self.stop(&probe, Stop::Probe, &mut memory).await;
            blank = memory.and_then(|memory| (self.host.behavior.memory.encode)(memory).ok()).map(|best| best.bytes);
        }
        Ok((self.start(grant).await?, blank))
    }

    async fn start(&self, grant: &Grant) -> Result<Instance, BoxError> {
        let mut memory = None;
        let mut dropped_field = None;
        if let Some(Handoff { memory: Some(bytes), version, is_blank, .. }) = &grant.predecessor {
            match (self.host.behavior.memory.decode)(bytes) {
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
        let started = Instance::start(&self.host.home, &self.host.behavior, activation, self.calls(), activity).await?;
        self.report_dropped(dropped_field);
        Ok(started)
    }

    /// Reports a field that a state has lost. The actor continues without it, so that a rollback works.
    fn report_dropped(&self, field: Option<String>) {
        if let Some(field) = field {
            self.host.report_loss(&self.key, &format!("it has moved without `{field}`, which this node's type lacks"));
        }
    }

    /// Encodes a state for its handoff, and reports a loss if the encoding changes a part of it.
    fn encode_state(&self, state: Payload) -> Result<Bytes, String> {
        let best =
            (self.host.behavior.memory.encode)(state).map_err(|error| format!("it cannot be encoded: {error}"))?;
        if let Some(change) = best.change {
            self.host.report_loss(&self.key, &format!("it has moved, but {change}"));
        }
        Ok(best.bytes)
    }

    /// Returns why the instance has to stop, or `None` if it needs no driver for now.
    async fn supervise(&self, instance: &Instance) -> Option<Stop> {
        loop {
            match self.entry(|entry| self.review(entry, instance)) {
                Review::Stop(stop) => return Some(stop),
                Review::Rest => return None,
                Review::Watch => {}
            }
            tokio::select! {
                biased;
                () = instance.ended() => return Some(Stop::Ended),
                () = self.changed.notified() => {}
            }
        }
    }

    fn review(&self, entry: &mut Entry, instance: &Instance) -> Review {
        if !instance.runs_by_itself() && instance.failure().is_some() {
            return Review::Stop(Stop::Ended);
        }
        if self.is_due(entry) {
            return Review::Stop(Stop::Move);
        }
        if !instance.has_deferred_replies() && entry.calls.close_if_idle(now(), self.host.behavior.idle_timeout) {
            return Review::Stop(Stop::Idle);
        }
        if instance.runs_by_itself() || self.shared().context.services.departing.is_cancelled() {
            return Review::Watch;
        }
        entry.driver = None;
        Review::Rest
    }

    /// Stops the instance, and parks what it leaves to a successor.
    async fn retire(&self, instance: &Instance, stop: Stop) {
        debug!(actor = self.name(), key = %self.key, ?stop, "an actor stops");
        self.calls().close();
        match stop {
            Stop::Move => self.turn_calls_away(),
            Stop::Ended => instance.turn_away(&self.calls()),
            Stop::Idle | Stop::Probe => {}
        }
        let mut memory = None;
        let is_clean = self.stop(instance, stop, &mut memory).await;
        let Running { fence, blank, .. } = self.entry(|entry| entry.running.take()).expect(HAS_INSTANCE);
        self.count_stop(stop, instance.dropped_messages());
        let handoff = self.report_end(instance, stop, is_clean, memory).await.map(|memory| {
            let is_blank = blank.is_some() && memory.as_ref() == blank.as_deref();
            Handoff { fence, version: self.host.protocol.version(), memory, is_blank }
        });
        let superseded = self.entry(|entry| entry.slot.stopped(handoff));
        self.host.discard(&self.key, superseded, SUPERSEDED);
    }

    /// Reports the failure of a stopped instance, and the loss of its state. Returns `Some` if the actor moves, with
    /// the encoded state unless that is lost.
    async fn report_end(
        &self,
        instance: &Instance,
        stop: Stop,
        is_clean: bool,
        memory: Option<Payload>,
    ) -> Option<Option<Bytes>> {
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
            (None, None) if stop == Stop::Move => Err("the actor did not reply to hand_over".to_owned()),
            (None, None) => return None,
        };
        let memory = memory.inspect_err(|reason| self.host.report_loss(&self.key, reason)).ok();
        (stop == Stop::Move).then_some(memory)
    }

    fn count_stop(&self, stop: Stop, dropped: u64) {
        let services = &self.shared().context.services;
        if stop == Stop::Idle && self.host.behavior.has_state {
            services.actor_idle_stops.fetch_add(1, Relaxed);
        }
        if dropped > 0 {
            warn!(actor = self.name(), key = %self.key, dropped, "an actor has stopped with messages in its mailbox");
            services.actor_messages_dropped.fetch_add(dropped, Relaxed);
        }
    }

    /// Stops a closed instance, and collects its state for a move. Returns false if it had to be killed.
    async fn stop(&self, instance: &Instance, stop: Stop, memory: &mut Option<Payload>) -> bool {
        let limit = self.host.home.handoff_timeout;
        let is_clean = running_time::timeout(limit, instance.stop(stop, limit, memory)).await.is_some();
        if !is_clean {
            warn!(actor = self.name(), key = %self.key, ?limit, "killing an actor that exceeded the handoff timeout");
            instance.kill().await;
        }
        is_clean
    }

    /// Redirects the waiting calls, and further ones for as long as the instance remains.
    fn turn_calls_away(&self) {
        self.entry(|entry| {
            entry.calls.close();
            if let Some(running) = &mut entry.running {
                running.is_moving = true;
            }
        });
        for call in self.calls().take_all() {
            call.answer.redirect();
        }
    }

    fn fail_calls(&self, error: &str) {
        for call in self.calls().take_all() {
            call.answer.fail(error);
        }
    }

    fn calls(&self) -> Calls {
        self.entry(|entry| entry.calls.clone())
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
