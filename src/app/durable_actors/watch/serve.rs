//! Answers polls at a host. A poll takes no turn and holds no instance, and its reads never count as evidence of a rival.

use std::{sync::Arc, time::Duration};

use tokio::{sync::oneshot, time::timeout};

use super::messages::{PollReply, PollState};
use crate::{
    app::durable_actors::{
        host::{Host, Stage},
        store::{Committed, SaveError, StateId},
    },
    core::app::{
        change::Change,
        watches::{Answer, Found, PollId, Question, Trust, WatchRead},
    },
    key::Key,
};

/// How soon a host notices that it may have a rival, if its members have not changed.
const TRUST_INTERVAL: Duration = Duration::from_secs(1);

/// The generation of a host's table, while it is the settled host of an actor and expects no rival.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::app::durable_actors) struct Tenure(Option<u64>);

/// Removes a poll whose node no longer waits.
struct Registered<'a> {
    host: &'a Host,
    key: &'a Key,
    poll: Option<PollId>,
}

impl Host {
    pub(in crate::app::durable_actors) async fn on_poll(
        self: Arc<Self>,
        key: Key,
        PollState(question): PollState,
    ) -> PollReply {
        let departing = &self.shared().context.services.departing;
        let answer = departing.run_until_cancelled(self.park(&key, question)).await;
        PollReply { answer: answer.unwrap_or(Answer::Departing), watched: self.watches.actors() }
    }

    async fn park(&self, key: &Key, question: Question) -> Answer {
        let (port, answer) = oneshot::channel();
        let mut registered = Registered { host: self, key, poll: None };
        self.watches.update(|watches| {
            let (poll, answers) = watches.register(self.shared().context.uptime(), key, question, port);
            registered.poll = Some(poll);
            answers
        });
        let answer = answer.await.unwrap_or(Answer::Departing);
        registered.poll = None;
        answer
    }

    /// Returns what a round of `key` has to pass to [`Host::tell_watchers`].
    pub(in crate::app::durable_actors) fn tenure_if_watched(&self, key: &Key) -> Tenure {
        if self.watches.contains(key) { self.tenure(key) } else { Tenure(None) }
    }

    /// Passes on the end of a round.
    pub(in crate::app::durable_actors) fn tell_watchers(
        &self,
        key: &Key,
        before: Tenure,
        expected: u64,
        change: Option<&Change>,
        result: &Result<Committed, SaveError>,
    ) {
        if !self.watches.contains(key) {
            return;
        }
        let now = self.shared().context.uptime();
        let trust = self.trust_since(key, before);
        self.watches.update(|watches| match (result, change) {
            (Ok(committed), Some(change)) => {
                watches.saved(now, key, (expected, committed.version), change.state(), trust)
            }
            (Ok(_), None) => Vec::new(),
            (Err(error), _) => {
                watches.failed(now, key, matches!(error, SaveError::Unknown(_)));
                Vec::new()
            }
        });
    }

    /// Makes the host read all watched versions again, because another one may have written.
    pub(in crate::app::durable_actors) fn void_watched_versions(&self) {
        self.watches.access(|watches| watches.void_all(self.shared().context.uptime()));
        self.watches.changed.notify_one();
    }

    /// Reads the store for the polls, for as long as the node runs.
    pub(in crate::app::durable_actors) async fn keep_serving_watchers(self: &Arc<Self>) {
        let context = &self.shared().context;
        let mut standing = self.standing();
        loop {
            let former = std::mem::replace(&mut standing, self.standing());
            if standing != former {
                self.watches.access(|watches| watches.void_all(context.uptime()));
            }
            let next_at = self.start_reads();
            if self.watches.actors() == 0 {
                self.watches.changed.notified().await;
            } else {
                let pause = next_at.map_or(TRUST_INTERVAL, |at| at.saturating_sub(context.uptime()));
                let _ = timeout(pause.min(TRUST_INTERVAL), self.watches.changed.notified()).await;
            }
        }
    }

    /// Returns when the next read is due.
    fn start_reads(self: &Arc<Self>) -> Option<Duration> {
        let context = &self.shared().context;
        loop {
            match self.watches.access(|watches| watches.begin_read(context.uptime())) {
                Ok(read) => context.spawn(self.clone().read_for_watchers(read)),
                Err(next_at) => return next_at,
            }
        }
    }

    async fn read_for_watchers(self: Arc<Self>, read: WatchRead) {
        let before = self.tenure(&read.key);
        let found = self.read_version_or_state(&read).await;
        let trust = self.trust_since(&read.key, before);
        self.watches.update(|watches| watches.end_read(self.shared().context.uptime(), &read, &found, trust));
    }

    async fn read_version_or_state(&self, read: &WatchRead) -> Result<Found, String> {
        self.check_store().await?;
        let id = StateId::of(self.name(), &read.key);
        if let Some(likely) = read.likely
            && self.monitor.version(&id).await? == likely
        {
            return Ok(Found::Version(likely));
        }
        let stored = self.monitor.load(&id).await?;
        Ok(Found::State { version: stored.version, record: stored.state })
    }

    /// Returns the number of the placement, and whether this host is settled in it and expects no rival.
    fn standing(&self) -> (u64, bool) {
        let expects_rival = self.expects_rival();
        let placement = self.table().1.placement;
        (placement.number, placement.stage == Stage::Settled && !expects_rival)
    }

    fn tenure(&self, key: &Key) -> Tenure {
        let expects_rival = self.expects_rival();
        let (group, table) = self.table();
        let is_sole = table.placement.stage == Stage::Settled && !expects_rival && self.is_here(&group, key);
        Tenure(is_sole.then_some(table.generation))
    }

    fn trust_since(&self, key: &Key, before: Tenure) -> Trust {
        if before.0.is_some() && self.tenure(key) == before { Trust::Sole } else { Trust::Doubtful }
    }
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        let Some(poll) = self.poll else { return };
        self.host.watches.access(|watches| watches.cancel(self.host.shared().context.uptime(), self.key, poll));
        self.host.watches.changed.notify_one();
    }
}
