//! A session with etcd: reports the changes below `registry/` to the actor, which sets the pace.
//!
//! ```text
//!   session: connect -> (list registry/, if the history since the last revision is gone) -> watch from there on
//!            any failure: connect to the next endpoint
//! ```

use std::{convert::Infallible, sync::Arc, time::Duration};

use ractor::{ActorRef, Message};
use tokio::{
    sync::{Notify, oneshot},
    time::{MissedTickBehavior, interval},
};

use super::{
    EtcdConfig, EtcdError, Layout, RETRY,
    connection::{Connection, Entry},
    list, open,
};
use crate::key::NodeName;

/// Time between two checks that a quiet connection still leads to a majority of etcd.
const PROBE: Duration = Duration::from_secs(3);
/// Pause before the next connection after a write was refused.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// A report, and the sender that waits until it was taken in.
pub(crate) struct FeedState {
    pub(super) news: News,
    pub(super) taken: oneshot::Sender<()>,
}

/// What a session reports.
pub(super) enum News {
    ListingBegins,
    Listed(Vec<Entry>),
    ListingEnds(i64),
    /// From now on changes are watched, and this connection may be used for writes.
    Watching(Arc<dyn Connection>),
    Changed(Vec<Entry>, i64),
    Broken(EtcdError),
}

/// Watches the changes below `registry/`, and reports them to the actor, which sets the pace.
pub(super) struct Session<M> {
    me: NodeName,
    etcd: EtcdConfig,
    layout: Layout,
    registry: ActorRef<M>,
    /// Requests another connection.
    renew: Arc<Notify>,
    /// The etcd cluster and the revision up to which everything was reported.
    position: Option<(u64, i64)>,
}

impl<M: Message + From<FeedState>> Session<M> {
    /// Watches what `me` has to know, and reports it to `registry`. `renew` requests another
    /// connection.
    pub(super) fn new(
        me: &NodeName,
        etcd: EtcdConfig,
        layout: Layout,
        registry: ActorRef<M>,
        renew: Arc<Notify>,
    ) -> Self {
        Self { me: me.clone(), etcd, layout, registry, renew, position: None }
    }

    /// Runs until the actor is gone.
    pub(super) async fn run(mut self) {
        for attempt in 0.. {
            let Err(error) = Box::pin(self.once(attempt)).await;
            if matches!(error, EtcdError::Compacted { .. }) {
                self.position = None;
            }
            if self.tell(News::Broken(error)).await.is_err() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn once(&mut self, attempt: usize) -> Result<Infallible, EtcdError> {
        let (connection, cluster, now) = open(&self.etcd, attempt).await?;
        let members = self.layout.members();
        let from = match self.position {
            // Reported again from the last revision on, as it may have arrived in parts.
            Some((known, revision)) if known == cluster && revision <= now + 1 => revision,
            _ => self.list(&*connection).await? + 1,
        };
        let mut watch = connection.watch(&self.layout.registry(), from).await?;
        let _ = self.tell(News::Watching(connection.clone())).await;
        let mut probes = interval(PROBE);
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.position = Some((cluster, from));
        loop {
            tokio::select! {
                events = watch.next() => {
                    let events = events?;
                    self.position = Some((cluster, events.revision));
                    let _ = self.tell(News::Changed(events.entries, events.revision)).await;
                }
                _ = probes.tick() => drop(connection.probe(&members).await?),
                () = self.renew.notified() => {
                    // The error itself shows whether the connection is the cause.
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    connection.probe(&members).await?;
                    let _ = self.tell(News::Watching(connection.clone())).await;
                }
            }
        }
    }

    /// Returns the claims of all nodes, and the assignments of this one, as of one revision.
    async fn list(&self, connection: &dyn Connection) -> Result<i64, EtcdError> {
        let _ = self.tell(News::ListingBegins).await;
        let take = |entries| async {
            let _ = self.tell(News::Listed(entries)).await;
        };
        let revision = list(connection, &self.layout.data(), 0, take).await?;
        list(connection, &self.layout.assignments(&self.me), revision, take).await?;
        let _ = self.tell(News::ListingEnds(revision)).await;
        Ok(revision)
    }

    /// Waits until the actor has taken it in; an error if there is none any more.
    async fn tell(&self, news: News) -> Result<(), oneshot::error::RecvError> {
        let (taken, done) = oneshot::channel();
        let _ = self.registry.send_message(FeedState { news, taken }.into());
        done.await
    }
}
