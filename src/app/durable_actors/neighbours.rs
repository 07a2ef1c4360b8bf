//! Looks for the [other users](crate::core::app::neighbours) of a type's store, and finds out
//! [which cluster hosts](crate::core::app::seniority). One host sends the regular heartbeats of its cluster.
//!
//! These requests bypass the monitor, so their failures say nothing about the store.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::{
    host::Host,
    monitor::{Unfit, hash},
    store::{SaveError, StateId},
};
use crate::{
    app::common::{calls, isolated},
    core::app::{
        neighbours::{HEARTBEAT_INTERVAL, Heartbeat},
        seniority::{ClusterId, KnownClusters, Seniority, Tenancy},
    },
    key::Key,
    provider::BoxError,
};

/// No type can have these names. The statements in `prepared.rs` take a type's heartbeat as proof that it has had a host.
const HEARTBEATS: &str = "datad-gossip/hosts";
const CLUSTERS: &str = "datad-gossip/clusters";
/// The id of the row that has the order of the clusters of all types.
const ALL_TYPES: &str = "*";
/// The snapshots and the overdue types are read with every third heartbeat.
const HEARTBEATS_PER_SNAPSHOT: u64 = 3;
/// Calls wait while it is undecided which cluster hosts.
const UNDECIDED_INTERVAL: Duration = Duration::from_millis(500);
/// The most reads of the row of clusters in one check. It is read again after each write or conflict.
const READS_MAX: usize = 4;
/// A database may reject the rows for good, and log each attempt.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The state that a node keeps between its checks for other clusters.
struct Lookout {
    seniority: Seniority,
    heartbeats: u64,
    /// Whether the store implements heartbeats. `None` until that is known.
    takes_part: Option<bool>,
}

impl Host {
    pub(super) async fn keep_watching_neighbours(&self) {
        let key = Key::new("neighbours").expect("it is a valid key");
        let mut lookout =
            Lookout { seniority: Seniority::new(self.home.stores.are_shared), heartbeats: 0, takes_part: None };
        let mut interval = HEARTBEAT_INTERVAL;
        let mut was_shared = false;
        for number in 0..u64::MAX {
            let is_delegate =
                self.monitor.is_settled() && self.check_fitness().is_ok() && self.is_here(&self.group(), &key);
            let result = self.look_for_clusters(&mut lookout, is_delegate).await;
            interval = match result {
                _ if lookout.seniority.tenancy() == Tenancy::Undecided => UNDECIDED_INTERVAL,
                Ok(()) => HEARTBEAT_INTERVAL,
                Err(_) => BACKOFF_MAX.min(interval * 2),
            };
            if let Err(error) = &result {
                debug!(actor = self.name(), error, "cannot look for a second cluster on the store");
            }
            self.monitor.set_tenancy_failure(result.err());
            if is_delegate && number % HEARTBEATS_PER_SNAPSHOT == 0 {
                self.read_oldest_snapshot().await;
                self.read_overdue_types().await;
            }
            was_shared = self.log_second_cluster(was_shared);
            sleep(interval).await;
        }
    }

    async fn look_for_clusters(&self, lookout: &mut Lookout, is_delegate: bool) -> Result<(), String> {
        let is_rejected = matches!(self.monitor.unfit(&self.group()), Some(Unfit::Rejected));
        if lookout.takes_part == Some(false) || is_rejected {
            return Ok(());
        }
        let own = self.cluster_id();
        let mut swapped = Ok(());
        if is_delegate || lookout.takes_part.is_none() || lookout.seniority.needs_heartbeat() {
            swapped = self.swap_heartbeat(lookout, &own).await;
            self.monitor.note_heartbeat(swapped.is_ok()).await;
        }
        // The first swap in a new store returns nothing. Only a second one shows whether the store keeps heartbeats.
        if swapped.is_ok() && lookout.takes_part.is_none() {
            swapped = self.swap_heartbeat(lookout, &own).await;
            if swapped.is_ok() && !*lookout.takes_part.get_or_insert(false) {
                lookout.seniority.found_nobody();
                self.monitor.set_tenancy(lookout.seniority.tenancy());
                return Ok(());
            }
        }
        if swapped.is_err() {
            lookout.seniority.swap_failed();
        }
        let read = self.follow_clusters(&mut lookout.seniority, &own).await;
        self.monitor.set_tenancy(lookout.seniority.tenancy());
        swapped.and(read)
    }

    fn cluster_id(&self) -> ClusterId {
        let shared = self.shared();
        let keys = match self.home.stores.has_key {
            true => shared.peers.net.authority_keys().iter().map(|key| hash(key)).collect(),
            false => BTreeSet::new(),
        };
        ClusterId { name: shared.context.config.cluster.clone(), keys: Some(keys) }
    }

    async fn swap_heartbeat(&self, lookout: &mut Lookout, own: &ClusterId) -> Result<(), String> {
        let context = &self.shared().context;
        let view = self.shared().lookup.view.snapshot();
        let is_watching = lookout.seniority.tenancy() != Tenancy::Hosting;
        lookout.heartbeats += 1;
        let heartbeat = Heartbeat {
            cluster: own.name.clone(),
            node: context.name.clone(),
            incarnation: view.member(&context.name).map_or(0, |me| me.incarnation),
            number: lookout.heartbeats,
            keys: own.keys.clone(),
            is_watching,
        };
        let id = StateId { actor: HEARTBEATS, id: self.name().to_owned() };
        let former = self.ask_store(self.monitor.store().swap_heartbeat(&id, calls::encode(&heartbeat))).await?;
        if former.is_some() {
            lookout.takes_part = Some(true);
        }
        let former: Option<Heartbeat> = former.and_then(|record| ciborium::from_reader(&record[..]).ok());
        let found = former.as_ref().map(|it| ClusterId { name: it.cluster.clone(), keys: it.keys.clone() });
        lookout.seniority.swapped(own, found);
        if let Some(former) = former.filter(|_| !is_watching) {
            self.neighbours().observe_heartbeat(context.uptime(), former, &self.group().view);
        }
        Ok(())
    }

    /// Reads the type's row of clusters, and writes it until `seniority` agrees with it.
    /// Until this cluster is in the row of all types, it reads and updates that row too.
    async fn follow_clusters(&self, seniority: &mut Seniority, own: &ClusterId) -> Result<(), String> {
        let context = &self.shared().context;
        let mut version_of_all = None;
        if !seniority.is_enrolled(own) {
            let (version, order) = self.load_clusters(ALL_TYPES).await?;
            seniority.set_order(order);
            version_of_all = Some(version);
        }
        for _ in 0..READS_MAX {
            let (version, known) = self.load_clusters(self.name()).await?;
            let Some(next) = seniority.read(context.uptime(), own, version, known) else { break };
            // A senior cluster does not wait for the write.
            self.monitor.set_tenancy(seniority.tenancy());
            let saved = self.save_clusters(self.name(), version, &next).await;
            if let Some(version) = saved.inspect_err(|_| seniority.found_nobody())? {
                seniority.written(context.uptime(), version);
            }
        }
        if let Some(version) = version_of_all
            && let Some(order) = seniority.enroll(own)
        {
            self.save_clusters(ALL_TYPES, version, &order).await?;
        }
        Ok(())
    }

    async fn load_clusters(&self, id: &str) -> Result<(u64, KnownClusters), String> {
        let stored = self.ask_store(self.monitor.store().load(&StateId { actor: CLUSTERS, id: id.to_owned() })).await?;
        let known = stored.state.map(|record| ciborium::from_reader(&record[..])).transpose();
        Ok((stored.version, known.map_err(|error| error.to_string())?.unwrap_or_default()))
    }

    /// Returns the new version, or `None` after a conflict.
    async fn save_clusters(&self, id: &str, expected: u64, known: &KnownClusters) -> Result<Option<u64>, String> {
        let id = StateId { actor: CLUSTERS, id: id.to_owned() };
        let save = async {
            match self.monitor.store().save(&id, expected, calls::encode(known)).await {
                Err(SaveError::Conflict) => Ok(None),
                saved => Ok(Some(saved?)),
            }
        };
        self.ask_store(save).await
    }

    pub(super) async fn ask_store<T>(&self, request: impl Future<Output = Result<T, BoxError>>) -> Result<T, String> {
        timeout(self.monitor.request_limit(), isolated(request)).await.map_err(|_| "it has timed out")?
    }

    async fn read_oldest_snapshot(&self) {
        match self.ask_store(self.monitor.store().oldest_snapshot()).await {
            Ok(snapshot) => self.neighbours().observe_snapshot(self.shared().context.uptime(), snapshot),
            Err(error) => debug!(actor = self.name(), error, "cannot look for an old snapshot of the store"),
        }
    }

    async fn read_overdue_types(&self) {
        let Ok(store) = self.monitor.messages() else { return };
        match self.ask_store(store.overdue_types()).await {
            Ok(types) => self.neighbours().observe_overdue_types(self.shared().context.uptime(), types),
            Err(error) => debug!(actor = self.name(), error, "cannot look for the overdue work of other types"),
        }
    }

    /// Logs a second cluster when it appears. Returns whether there is one.
    fn log_second_cluster(&self, was_shared: bool) -> bool {
        const MESSAGE: &str =
            "a second cluster hosts this type on the same store, and handles some of its messages and timers";
        let second = self.neighbours().second_cluster(self.shared().context.uptime(), self.home.stores.are_shared);
        let Some(second) = second else { return false };
        let actor = self.name();
        if was_shared {
            return true;
        }
        if second.is_intended {
            info!(actor, cluster = second.name, host = second.node, "{MESSAGE}");
        } else {
            warn!(actor, cluster = second.name, host = second.node, "{MESSAGE}; give it a database of its own");
        }
        true
    }
}
