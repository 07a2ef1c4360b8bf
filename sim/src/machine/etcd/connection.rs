//! The connections of nodes to the simulated etcd.

use std::{net::IpAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use datad_gossip::etcd::{
    EtcdConfig, EtcdError, EtcdTls,
    connection::{Connection, Connector, Events, Page, Watch, Write},
};
use rand::RngExt;
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep_until, timeout},
};

use super::{
    Etcd, Member, Watched, Watcher, Way,
    store::{Change, Refusal, Store},
};
use crate::model::Clock;

/// The longest wait for an answer, as with a real etcd.
const ANSWER: Duration = Duration::from_secs(3);
/// The most entries in one page of a listing.
const PAGE_ENTRIES_MAX: usize = 30;
/// How long a node's record stays without a sign of life.
const LEASE_TTL: Duration = Duration::from_secs(4);

/// The way of one machine to etcd.
#[derive(Debug)]
struct FromMachine {
    etcd: Etcd,
    client: IpAddr,
}

struct Connected {
    etcd: Etcd,
    way: Way,
    endpoint: String,
}

struct Watching {
    clock: Clock,
    endpoint: String,
    events: mpsc::UnboundedReceiver<(Duration, Watched)>,
    /// A message on its way.
    next: Option<(Duration, Watched)>,
}

impl Etcd {
    /// The settings of a node on this machine.
    #[must_use]
    pub fn config(&self, client: IpAddr) -> EtcdConfig {
        let endpoints: Vec<String> = self.state().members.iter().map(url).collect();
        let mut config = EtcdConfig::reached_by(Arc::new(FromMachine { etcd: self.clone(), client }), endpoints);
        config.lease_ttl = LEASE_TTL;
        config
    }
}

#[async_trait]
impl Connector for FromMachine {
    async fn connect(
        &self,
        endpoint: &str,
        _user: Option<&(String, String)>,
        _tls: &EtcdTls,
    ) -> Result<Arc<dyn Connection>, EtcdError> {
        let state = self.etcd.state();
        let member = state.members.iter().position(|member| url(member) == endpoint);
        let member = member.expect("nodes have these endpoints and no others");
        let losses = state.members[member].losses;
        drop(state);
        let way = Way { client: self.client, member, losses };
        Ok(Arc::new(Connected { etcd: self.etcd.clone(), way, endpoint: endpoint.to_owned() }))
    }
}

impl Connected {
    /// Has a member do this. Without an answer in time, it may have been done, or may still be.
    async fn ask<T: Send + 'static>(
        &self,
        what: impl FnOnce(&mut Store) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, EtcdError> {
        let (reply, answer) = oneshot::channel();
        let work = |store: Result<&mut Store, Refusal>, arrives| drop(reply.send((arrives, store.and_then(what))));
        self.etcd.send(self.way, Box::new(work));
        let arrived = async {
            let Ok((arrives, answer)) = answer.await else { return std::future::pending().await };
            sleep_until(self.etcd.clock.instant(arrives)).await;
            answer
        };
        match timeout(ANSWER, arrived).await {
            Ok(answer) => answer.map_err(|refusal| explain(&self.endpoint, refusal)),
            Err(_) => Err(EtcdError::Unreachable { endpoint: self.endpoint.clone(), why: "no answer".into() }),
        }
    }
}

#[async_trait]
impl Connection for Connected {
    async fn probe(&self, _prefix: &str) -> Result<(u64, i64), EtcdError> {
        self.ask(|store| Ok((store.cluster, store.revision))).await
    }

    async fn page(&self, prefix: &str, from: Vec<u8>, revision: i64) -> Result<Page, EtcdError> {
        let prefix = prefix.as_bytes().to_vec();
        let most = self.etcd.state().rng.random_range(1..=PAGE_ENTRIES_MAX);
        self.ask(move |store| {
            let revision = if revision > 0 { revision } else { store.revision };
            let (entries, more) = store.list(&prefix, &from, revision, most)?;
            let next = entries.last().filter(|_| more).map(|last| [&last.name[..], &[0]].concat());
            Ok(Page { entries, revision, next })
        })
        .await
    }

    async fn write(&self, writes: &[Write]) -> Result<Option<i64>, EtcdError> {
        let change = |write: &Write| match write {
            Write::Put { name, value } => {
                Change { name: name.clone().into(), value: Some(value.clone().into()), lease: None }
            }
            Write::Delete { name } => Change { name: name.clone().into(), value: None, lease: None },
        };
        let changes = writes.iter().map(change).collect();
        self.ask(|store| Ok(store.change(changes)?.then_some(store.revision))).await
    }

    async fn watch(&self, prefix: &str, revision: i64) -> Result<Box<dyn Watch>, EtcdError> {
        let (to, events) = mpsc::unbounded_channel();
        let way = self.way;
        let prefix = prefix.as_bytes().to_vec();
        let watcher = Watcher { way, prefix, next: revision, arrived: Duration::ZERO, events: to };
        self.ask(|_| Ok(())).await?;
        self.etcd.state().watchers.push(watcher);
        Ok(Box::new(Watching { clock: self.etcd.clock.clone(), endpoint: self.endpoint.clone(), events, next: None }))
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<i64, EtcdError> {
        let clock = self.etcd.clock.clone();
        self.ask(move |store| store.grant(ttl, clock.now())).await
    }

    async fn renew_lease(&self, lease: i64) -> Result<(), EtcdError> {
        let clock = self.etcd.clock.clone();
        self.ask(move |store| store.renew(lease, clock.now())).await
    }

    async fn revoke_lease(&self, lease: i64) -> Result<(), EtcdError> {
        self.ask(move |store| store.revoke(lease)).await
    }

    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>, EtcdError> {
        let name = name.as_bytes().to_vec();
        self.ask(move |store| Ok(store.read(&name))).await
    }

    async fn put_leased(&self, name: &str, value: String, lease: i64) -> Result<(), EtcdError> {
        let change = Change { name: name.into(), value: Some(value.into()), lease: Some(lease) };
        self.ask(|store| store.change(vec![change]).map(drop)).await
    }
}

#[async_trait]
impl Watch for Watching {
    async fn next(&mut self) -> Result<Events, EtcdError> {
        if self.next.is_none() {
            self.next = self.events.recv().await;
        }
        if let Some((arrives, _)) = &self.next {
            sleep_until(self.clock.instant(*arrives)).await;
        }
        let lost = || EtcdError::Unreachable { endpoint: self.endpoint.clone(), why: "it ended the watch".into() };
        let (_, events) = self.next.take().ok_or_else(lost)?;
        events.map_err(|refusal| explain(&self.endpoint, refusal))
    }
}

fn url(member: &Member) -> String {
    format!("http://{}:2379", member.address)
}

fn explain(endpoint: &str, refusal: Refusal) -> EtcdError {
    let endpoint = endpoint.to_owned();
    match refusal {
        Refusal::NoLeader => EtcdError::NoLeader { endpoint },
        Refusal::Reset => EtcdError::Unreachable { endpoint, why: "connection reset".into() },
        Refusal::Compacted => EtcdError::Compacted { endpoint },
        Refusal::NoLease => EtcdError::LeaseLost,
        Refusal::Full => EtcdError::Full { endpoint },
    }
}
