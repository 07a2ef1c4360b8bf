//! Collects the messages and timers of one call, and refuses those that could not be saved or delivered.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::SystemTime,
};

use bytes::Bytes;
use tokio::time::timeout;

use super::{
    due::{Due, time_of},
    id_check::{Address, IdCheck, IdError, StoredIds},
    monitor::Monitor,
    store::StateId,
};
use crate::{
    app::{
        common::Retry,
        key_actors::{Protocol, group},
    },
    client::{Client, HandlerRun},
    core::app::{
        change::{Change, MessageId, NewMessage, QueueId},
        reach::{self, Sightings, Unreachable},
    },
    key::Key,
    util::single_flight::SingleFlight,
    world::World,
};

/// The messages that may wait between one sender and one receiver.
const QUEUE_LENGTH_MAX: u64 = 100_000;
/// The messages and timers of one call, which are saved in one statement.
const CALL_ROWS_MAX: usize = 10_000;
const CALL_BYTES_MAX: usize = 16 << 20;
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// With the actor's id, a timer's name or an idempotency key has to fit into an index entry.
const NAME_BYTES_MAX: usize = 512;

/// Why a message or a timer was refused. Nothing of it is saved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The stores or the hosts do not allow it. A retry helps once the deployment has changed.
    #[error("{0}")]
    Unsupported(String),
    /// The id, name, due time or request cannot be stored, or the call has too many. A retry does not help.
    #[error("{0}")]
    Invalid(String),
    /// Too many messages of this actor wait for this receiver. A retry helps once it has handled some.
    /// A host learns their number from each save, so the calls before that save may exceed the limit.
    #[error("{QUEUE_LENGTH_MAX} messages of this actor already wait for {0}; list its pending messages to see why")]
    Full(String),
}

impl SendError {
    /// Marks this error as temporary if a retry can help, so that it is not recorded as the outcome of an idempotency key.
    pub(super) fn note_in(&self, run: &HandlerRun) {
        if matches!(self, Self::Unsupported(_) | Self::Full(_)) {
            run.note_temporary(self);
        }
    }
}

/// What the outboxes of one type share.
pub(super) struct Sender {
    client: Client,
    protocol: &'static Protocol,
    monitor: Arc<Monitor>,
    /// The lengths of the queues that one call could fill. Each entry stands for many rows in the store, which bounds their number.
    long_queues: Mutex<BTreeMap<QueueId, u64>>,
    /// The types that have been sent to.
    receivers: Mutex<BTreeMap<&'static str, &'static Protocol>>,
    sightings: Mutex<Sightings>,
    pub(super) ids: StoredIds,
    clock_reads: SingleFlight<(), Result<Option<u64>, String>>,
}

/// What a new timer does if one of its name is pending.
#[derive(Clone, Copy)]
pub(super) enum IfPending {
    Replace,
    Keep,
}

pub(super) struct Outbox {
    pub(super) sender: Arc<Sender>,
    key: Key,
    change: Change,
    size_bytes: usize,
    /// How many messages it has for each long queue.
    added: BTreeMap<QueueId, u64>,
    /// The receivers whose hosts are still starting.
    undecided: BTreeMap<&'static str, &'static Protocol>,
    /// The receivers whose ids have yet to be compared with the stored ones.
    unchecked: Vec<(&'static Protocol, Key, IdCheck)>,
}

impl Sender {
    pub(super) fn new(client: Client, protocol: &'static Protocol, monitor: Arc<Monitor>) -> Self {
        Self {
            client,
            protocol,
            monitor,
            long_queues: Mutex::default(),
            receivers: Mutex::default(),
            sightings: Mutex::default(),
            ids: StoredIds::default(),
            clock_reads: SingleFlight::default(),
        }
    }

    /// Fails unless this type may use messages, timers and idempotency keys.
    pub(super) fn check_support(&self) -> Result<(), SendError> {
        self.monitor.messages().map(drop).map_err(|reason| self.unsupported(&reason))
    }

    /// Reads the store's clock. Concurrent callers share a read that begins after their calls.
    pub(super) async fn now(&self) -> Result<SystemTime, String> {
        let read = async { self.monitor.request(self.monitor.extension()?.now_ms()).await };
        let unix_ms = Box::pin(self.clock_reads.join_next(&(), read)).await?;
        Ok(time_of(unix_ms.ok_or("its store has no clock")?))
    }

    pub(super) fn record_length(&self, queue: &QueueId, length: u64) {
        if length + CALL_ROWS_MAX as u64 > QUEUE_LENGTH_MAX {
            self.long_queues().insert(queue.clone(), length);
        } else {
            self.long_queues().remove(queue);
        }
    }

    pub(super) fn long_queues(&self) -> MutexGuard<'_, BTreeMap<QueueId, u64>> {
        self.long_queues.lock().expect("no panic under this lock")
    }

    pub(super) fn protocol_of(&self, receiver: &str) -> Option<&'static Protocol> {
        self.receivers().get(receiver).copied()
    }

    pub(super) fn sightings(&self) -> MutexGuard<'_, Sightings> {
        self.sightings.lock().expect("no panic under this lock")
    }

    fn reach(&self, protocol: &'static Protocol) -> Result<(), Unreachable> {
        let local = self.client.shared().context.services.stores().get(protocol.name()).copied();
        let identity = self.monitor.identity();
        self.receivers().insert(protocol.name(), protocol);
        match reach::check(&group(protocol, &self.client), protocol.name(), identity, local) {
            Err(Unreachable::NoHost | Unreachable::Undecided)
                if self.sightings().was_reachable(protocol.name(), identity) =>
            {
                Ok(())
            }
            verdict => verdict,
        }
    }

    /// Waits until a starting host of the receiver has announced its store.
    async fn await_reach(&self, receiver: &'static Protocol) -> Result<(), SendError> {
        let shared = self.client.shared();
        let decided = async {
            let mut retry = Retry::default();
            while self.reach(receiver) == Err(Unreachable::Undecided) {
                retry.pause(shared).await;
            }
        };
        let _ = timeout(self.monitor.request_limit(), decided).await;
        self.reach(receiver).map_err(|reason| unreachable(receiver, &reason))
    }

    /// Compares the id of a receiver with those in this type's store, which is the receiver's too.
    pub(super) async fn check_id(
        &self,
        receiver: &'static Protocol,
        key: &Key,
        check: IdCheck,
    ) -> Result<(), SendError> {
        if check.has_passed(&self.client, receiver) {
            return Ok(());
        }
        let verdict = self.ids.judge(&self.monitor, StateId::of(receiver.name(), key), &check).await;
        let checked =
            verdict.map_err(IdError::Unchecked).and_then(|verdict| check.conclude(&self.client, receiver, verdict));
        checked.map_err(|error| SendError::Unsupported(format!("cannot send to {}: {error}", receiver.name())))
    }

    fn unsupported(&self, reason: &str) -> SendError {
        SendError::Unsupported(format!("{} cannot use messages, timers or ask_once: {reason}", self.protocol.name()))
    }

    fn receivers(&self) -> MutexGuard<'_, BTreeMap<&'static str, &'static Protocol>> {
        self.receivers.lock().expect("no panic under this lock")
    }
}

impl Outbox {
    pub(super) fn new(sender: Arc<Sender>, key: Key) -> Self {
        Self {
            sender,
            key,
            change: Change::default(),
            size_bytes: 0,
            added: BTreeMap::new(),
            undecided: BTreeMap::new(),
            unchecked: Vec::new(),
        }
    }

    /// Returns whether it changes no message and no timer.
    pub(super) fn is_empty(&self) -> bool {
        self.change.is_empty()
    }

    pub(super) fn type_name(&self) -> &'static str {
        self.sender.protocol.name()
    }

    pub(super) fn send(&mut self, receiver: &'static Protocol, to: Address, body: Bytes) -> Result<(), SendError> {
        let Address { key: to, check } = to;
        self.sender.check_support()?;
        let is_undecided = match self.sender.reach(receiver) {
            Ok(()) => false,
            Err(Unreachable::Undecided) => true,
            Err(reason) => return Err(unreachable(receiver, &reason)),
        };
        let name = format!("{}/{}", self.sender.protocol.name(), self.key.unescape());
        let queue = StateId::of(receiver.name(), &to).queue(name);
        if let Some(length) = self.sender.long_queues().get(&queue) {
            let added = self.added.entry(queue.clone()).or_default();
            if length + *added >= QUEUE_LENGTH_MAX {
                return Err(SendError::Full(format!("{} {}", queue.actor, queue.id)));
            }
            *added += 1;
        }
        let message = self.admit(queue, body)?;
        self.change.sent.push(message);
        if is_undecided {
            self.undecided.insert(receiver.name(), receiver);
        }
        self.unchecked.extend(check.map(|check| (receiver, to, check)));
        Ok(())
    }

    pub(super) fn set_timer(
        &mut self,
        actor: &'static str,
        name: &str,
        due: Due,
        if_pending: IfPending,
        body: Bytes,
    ) -> Result<(), SendError> {
        let own = self.sender.protocol.name();
        if actor != own {
            return Err(SendError::Invalid(format!(
                "{own} cannot set a timer of {actor}; a timer's type must be Self"
            )));
        }
        check_name("a timer's name", name).map_err(SendError::Invalid)?;
        let mut timer = self.admit(StateId::of(own, &self.key).queue(timer_queue(name)), body)?;
        due.apply_to(&mut timer).map_err(SendError::Invalid)?;
        self.sender.check_support()?;
        if timer.at_ms.is_some() && !self.sender.monitor.messages().is_ok_and(|store| store.has_dates()) {
            let reason = format!("{own} cannot set a timer at a time: its store lacks MessageStore::has_dates");
            return Err(SendError::Unsupported(reason));
        }
        match if_pending {
            IfPending::Replace => self.change.replace_timer(timer_queue(name), Some(timer)),
            IfPending::Keep => self.change.set_timer_unless_pending(timer),
        }
        Ok(())
    }

    pub(super) fn cancel_timer(&mut self, name: &str) {
        // No timer can have an invalid name.
        if check_name("", name).is_ok() {
            self.change.replace_timer(timer_queue(name), None);
        }
    }

    pub(super) fn cancel_all_timers(&mut self) {
        if self.sender.check_support().is_ok() {
            self.change.cancel_all_timers();
        }
    }

    /// Returns the rows of a handler that has succeeded.
    pub(super) fn finish(&mut self) -> impl Future<Output = Result<Change, SendError>> + use<> {
        let sender = self.sender.clone();
        let change = std::mem::take(&mut self.change);
        let undecided = std::mem::take(&mut self.undecided);
        let unchecked = std::mem::take(&mut self.unchecked);
        async move {
            if !change.is_empty() {
                sender.check_support()?;
            }
            for receiver in undecided.into_values() {
                Box::pin(sender.await_reach(receiver)).await?;
            }
            for (receiver, key, check) in unchecked {
                Box::pin(sender.check_id(receiver, &key, check)).await?;
            }
            Ok(change)
        }
    }

    fn admit(&mut self, queue: QueueId, body: Bytes) -> Result<NewMessage, SendError> {
        check_size(&body)?;
        if self.change.rows() >= CALL_ROWS_MAX || self.size_bytes + body.len() > CALL_BYTES_MAX {
            return Err(SendError::Invalid(format!(
                "one call can have {CALL_ROWS_MAX} messages and timers, with {CALL_BYTES_MAX} bytes in all; \
                 continue in a message to this actor"
            )));
        }
        self.size_bytes += body.len();
        let id = random_id(&*self.sender.client.shared().context.world);
        Ok(NewMessage { queue, id, delay_ms: None, at_ms: None, body })
    }
}

pub(crate) fn random_id(world: &dyn World) -> MessageId {
    MessageId(u128::from(world.seed()) << 64 | u128::from(world.seed()))
}

pub(super) fn check_size(body: &[u8]) -> Result<(), SendError> {
    if body.len() > MESSAGE_BYTES_MAX {
        let reason = format!("the message has {} bytes, but the limit is {MESSAGE_BYTES_MAX}", body.len());
        return Err(SendError::Invalid(reason));
    }
    Ok(())
}

/// Checks a timer's name or an idempotency key.
pub(super) fn check_name(what: &str, name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains('\0') {
        return Err(format!("{what} must have 1 to {NAME_BYTES_MAX} bytes, and no NUL character"));
    }
    Ok(())
}

fn timer_queue(name: &str) -> String {
    format!("{}{name}", QueueId::TIMER_PREFIX)
}

fn unreachable(receiver: &Protocol, reason: &Unreachable) -> SendError {
    SendError::Unsupported(format!("cannot send to {}: {reason}", receiver.name()))
}
