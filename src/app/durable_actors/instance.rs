//! A durable actor while it has calls, and what remains of it afterwards.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{reply::Call, state::State, store::StateId};
use crate::{
    app::common::{
        meter::Activity,
        turns::{self, Turns},
    },
    client::Barrier,
    core::app::{
        change::RowSet,
        commits::{Commits, Epoch, RowRead},
        turns::Waiter,
    },
    key::Key,
    util::counted::Counted,
};

pub(super) struct Instance {
    pub(super) key: Key,
    pub(super) id: StateId,
    /// Cancelled when the actor belongs elsewhere. The calls that have not started then follow it.
    pub(super) moved: CancellationToken,
    /// The queue of calls.
    turns: Arc<Turns<Slot>>,
    pub(super) gates: DeliveryGates,
    pub(super) activity: Arc<Activity>,
    /// The number of calls that wait for their turn.
    waiting: watch::Sender<usize>,
    commits: Mutex<Commits<Call>>,
    /// The table's generation at its start, or `None` if other nodes may be running it too.
    generation: Option<u64>,
}

/// One delivery at a time waits for the actor's turn, and the lanes alternate. So a backlog in one holds up neither calls nor the others.
#[derive(Default)]
pub(super) struct DeliveryGates {
    /// Each lets one delivery of its lane wait for `next`.
    pub(super) lanes: [tokio::sync::Mutex<()>; 3],
    pub(super) next: tokio::sync::Mutex<()>,
}

pub(super) type Turn = turns::Turn<Slot>;
pub(super) type Place = turns::Place<Slot>;

/// What only the call whose turn it is may use.
pub(super) struct Slot {
    pub(super) standing: Standing,
    /// The state is worthless once [`Commits`] has another epoch.
    pub(super) state: Option<(State, Epoch)>,
    /// The record that has been loaded, until it is decoded. That runs the application's code, so a delivery records its attempt first.
    pub(super) record: Option<(Option<Bytes>, Epoch)>,
    pub(super) state_bytes: u64,
    /// Opens when the latest change is saved.
    pub(super) last_change: Barrier,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// Its former host may still be saving.
    Unclaimed,
    /// Another node may have changed the state while the two were apart.
    Doubted,
    Current,
}

/// An actor without calls.
pub(super) struct Idle {
    /// `None` after a failure of the store. The version then still shows whether the store goes back.
    state: Option<State>,
    state_bytes: u64,
    version: u64,
    generation: Option<u64>,
}

/// Ends a read of rows when it is dropped.
pub(super) struct Reading<'a> {
    instance: &'a Instance,
    pub(super) read: RowRead,
}

impl Instance {
    pub(super) fn new(key: Key, id: StateId, idle: Option<Idle>, generation: Option<u64>) -> Self {
        let mut commits = Commits::new();
        let mut slot = Slot {
            standing: Standing::Unclaimed,
            state: None,
            record: None,
            state_bytes: 0,
            last_change: Barrier::default(),
        };
        if let Some(idle) = idle {
            let epoch = commits.loaded(idle.version);
            slot.state = idle.state.map(|state| (state, epoch));
            slot.state_bytes = idle.state_bytes;
            let is_current = generation.is_some() && idle.generation == generation;
            slot.standing = if is_current { Standing::Current } else { Standing::Doubted };
        }
        Self {
            key,
            id,
            moved: CancellationToken::new(),
            turns: Turns::new(slot),
            gates: DeliveryGates::default(),
            activity: Arc::default(),
            waiting: watch::Sender::new(0),
            commits: Mutex::new(commits),
            generation,
        }
    }

    pub(super) fn queue(&self, waiter: Waiter) -> Place {
        self.turns.queue(waiter)
    }

    /// Waits until the actor is free for the holder of `place`. Cancel safe.
    pub(super) async fn take_turn(&self, place: Place) -> Turn {
        let _waiting = place.has_to_wait().then(|| Counted::new(&self.waiting));
        place.turn().await
    }

    /// Completes when some call waits for its turn.
    pub(super) async fn is_awaited(&self) {
        let _ = self.waiting.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Takes what is worth keeping of an instance without calls, and returns it with its memory.
    pub(super) fn to_idle(&self) -> Option<(Idle, u64)> {
        let mut slot = self.turns.try_take()?;
        let commits = self.commits();
        let state = slot.state.take_if(|(_, epoch)| commits.is_saved(*epoch)).map(|(state, _)| state);
        let version = commits.version();
        if self.moved.is_cancelled() || slot.standing == Standing::Unclaimed || (state.is_none() && version == 0) {
            return None;
        }
        let generation = self.generation.filter(|_| slot.standing == Standing::Current);
        let state_bytes = if state.is_some() { slot.state_bytes } else { 0 };
        Some((Idle { state, state_bytes, version, generation }, state_bytes))
    }

    /// See [`Commits::begin_read`].
    pub(super) fn try_read(&self, rows: &RowSet) -> Option<Reading<'_>> {
        let read = self.commits().begin_read(rows.clone())?;
        Some(Reading { instance: self, read })
    }

    pub(super) fn commits(&self) -> MutexGuard<'_, Commits<Call>> {
        self.commits.lock().expect("no panic under this lock")
    }
}

impl Reading<'_> {
    pub(super) fn is_valid(&self) -> bool {
        self.instance.commits().is_valid(&self.read)
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.instance.commits().end_read(&self.read);
    }
}
