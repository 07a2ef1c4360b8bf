//! The record of this node in etcd, and the records of the others: a session that reports to the
//! membership actor.
//!
//! ```text
//!   connect -> lease -> name free? -> list nodes/ -> put own record -> watch, renew, announce
//!   any failure: connect again, elsewhere; a lapsed lease: register again, in the same process
//! ```

use std::{convert::Infallible, sync::Arc, time::Duration};

use ractor::{ActorRef, Message};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    EtcdConfig, EtcdError, Layout, RETRY,
    connection::{Connection, Entry},
    layout::MemberRecord,
    list, open,
};
use crate::{
    core::membership::{AdvertisedState, NodeInfo},
    key::NodeName,
    net::{Net, wire::HelloRefusal},
    runtime::lifecycle::Lifecycle,
};

/// Added to the time to live of a lease before a name that is still in use is considered another
/// node's.
const NAME_GRACE: Duration = Duration::from_secs(2);

/// What a session reports.
pub(crate) enum News {
    /// Records, all of them if `listing`. The session waits for `taken`.
    Seen { entries: Vec<Entry>, listing: bool, taken: oneshot::Sender<()> },
    /// This node's record has this content now.
    Recorded(Box<NodeInfo>),
    /// This node's record is gone for good.
    Unregistered,
    /// The session broke.
    Broken(EtcdError),
}

/// Keeps this node's record in etcd, and reports the records of the others.
pub(super) struct Session<M> {
    pub(super) me: NodeName,
    pub(super) net: Arc<Net>,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) etcd: EtcdConfig,
    pub(super) layout: Layout,
    pub(super) incarnation: u64,
    pub(super) announced: watch::Receiver<NodeInfo>,
    pub(super) membership: ActorRef<M>,
    /// The lease of the record.
    pub(super) lease: Option<i64>,
    /// Since when another node has been seen with the name.
    pub(super) taken_since: Option<Instant>,
}

impl<M: Message + From<News>> Session<M> {
    /// Until the actor is gone.
    pub(super) async fn run(mut self) {
        for attempt in 0.. {
            let Err(error) = Box::pin(self.once(attempt)).await;
            match &error {
                EtcdError::LeaseLost => {
                    self.lease = None;
                    self.lifecycle.registered_until.publish(Some(Instant::now()).into());
                }
                EtcdError::NameInUse { at } => {
                    let since = *self.taken_since.get_or_insert_with(Instant::now);
                    if since.elapsed() > self.etcd.lease_ttl + NAME_GRACE {
                        self.net.refuse(HelloRefusal::NameInUse { name: self.me.clone(), at: *at });
                    }
                }
                _ => {}
            }
            if self.membership.send_message(News::Broken(error).into()).is_err() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn once(&mut self, attempt: usize) -> Result<Infallible, EtcdError> {
        let (connection, ..) = open(&self.etcd, attempt).await?;
        let connection = &*connection;
        let lease = self.take_lease(connection).await?;
        self.check_name(connection).await?;
        let revision = self.list(connection).await?;
        self.record(connection, lease).await?;
        let mut watch = connection.watch(&self.layout.members(), revision + 1).await?;
        let mut renewals = interval(self.etcd.lease_ttl / 3);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                events = watch.next() => {
                    let entries = events?.entries;
                    let lost_record = self.is_record_lost(&entries)?;
                    self.tell(entries, false).await;
                    if lost_record {
                        self.record(connection, lease).await?;
                    }
                }
                _ = renewals.tick() => self.renew(connection, lease).await?,
                changed = self.announced.changed() => {
                    // The actor is gone, and so will this task be.
                    if changed.is_err() {
                        std::future::pending::<()>().await;
                    }
                    self.record(connection, lease).await?;
                }
            }
        }
    }

    /// Renews the lease of a record that exists.
    async fn renew(&self, connection: &dyn Connection, lease: i64) -> Result<(), EtcdError> {
        let asked = Instant::now();
        connection.renew_lease(lease).await?;
        // etcd counts whole seconds.
        let ttl = Duration::from_secs(self.etcd.lease_ttl.as_secs());
        self.lifecycle.registered_until.publish(Some(asked + ttl).into());
        Ok(())
    }

    /// Returns the lease of an earlier connection, if it still stands.
    async fn take_lease(&mut self, connection: &dyn Connection) -> Result<i64, EtcdError> {
        if let Some(lease) = self.lease {
            connection.renew_lease(lease).await?;
            return Ok(lease);
        }
        let lease = connection.grant_lease(self.etcd.lease_ttl).await?;
        self.lease = Some(lease);
        Ok(lease)
    }

    async fn list(&self, connection: &dyn Connection) -> Result<i64, EtcdError> {
        let mut all = Vec::new();
        let prefix = self.layout.members();
        let take = |mut entries| {
            all.append(&mut entries);
            std::future::ready(())
        };
        let revision = list(connection, &prefix, 0, take).await?;
        self.tell(all, true).await;
        Ok(revision)
    }

    /// Returns whether this node's record may be put. Another node's record goes with its lease if that node is gone.
    /// One of the same address is a former self's, whose socket this node has now.
    async fn check_name(&mut self, connection: &dyn Connection) -> Result<(), EtcdError> {
        let name = self.layout.member(&self.me);
        let standing = connection.read(&name).await?.and_then(|value| MemberRecord::parse(&value));
        if let Some(at) = standing.and_then(|record| self.name_conflict(&record)) {
            return Err(EtcdError::NameInUse { at });
        }
        self.taken_since = None;
        Ok(())
    }

    fn name_conflict(&self, record: &MemberRecord) -> Option<std::net::SocketAddr> {
        let other = record.incarnation != self.incarnation && record.address != self.net.advertise();
        other.then_some(record.address)
    }

    /// Returns whether another program deleted this node's record; an error if it was replaced.
    fn is_record_lost(&self, entries: &[Entry]) -> Result<bool, EtcdError> {
        let name = self.layout.member(&self.me);
        let Some(own) = entries.iter().rfind(|entry| entry.name == name.as_bytes()) else { return Ok(false) };
        let Some(record) = own.value.as_deref().and_then(MemberRecord::parse) else { return Ok(true) };
        self.name_conflict(&record).map_or(Ok(false), |at| Err(EtcdError::NameInUse { at }))
    }

    async fn record(&mut self, connection: &dyn Connection, lease: i64) -> Result<(), EtcdError> {
        let facts = self.announced.borrow_and_update().clone();
        let incarnation = self.incarnation;
        let address = self.net.advertise();
        let record = MemberRecord { incarnation, address, facts: facts.clone() };
        connection.put_leased(&self.layout.member(&self.me), record.to_json(), lease).await?;
        let left = matches!(facts.state, AdvertisedState::Left | AdvertisedState::Away);
        let _ = self.membership.send_message(News::Recorded(Box::new(facts)).into());
        if left {
            connection.revoke_lease(lease).await?;
            let _ = self.membership.send_message(News::Unregistered.into());
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    /// Waits until the actor has taken it in.
    async fn tell(&self, entries: Vec<Entry>, listing: bool) {
        let (taken, done) = oneshot::channel();
        let _ = self.membership.send_message(News::Seen { entries, listing, taken }.into());
        let _ = done.await;
    }
}
