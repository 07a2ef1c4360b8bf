//! Looks for the [other users](crate::core::services::neighbours) of a type's store. One host does that for its cluster.
//!
//! These requests bypass the monitor, so their failures say nothing about the store.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::{host::Host, store::StateId};
use crate::{
    app::services::{calls, isolated},
    core::services::neighbours::{HEARTBEAT_INTERVAL, Heartbeat},
    key::Key,
};

/// No type can have this name.
const HEARTBEATS: &str = "datad-gossip/hosts";
/// The snapshots and the overdue types are read with every third heartbeat.
const HEARTBEATS_PER_SNAPSHOT: u64 = 3;
/// A database may reject the row for good, and log each attempt.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

impl Host {
    pub(super) async fn keep_watching_neighbours(&self) {
        let key = Key::new("neighbours").expect("it is a valid key");
        let mut interval = HEARTBEAT_INTERVAL;
        let mut was_shared = false;
        for number in 0..u64::MAX {
            if self.monitor.is_identified() && self.check_fitness().is_ok() && self.is_here(&self.group(), &key) {
                interval = match self.swap_heartbeat(number).await {
                    Ok(()) => HEARTBEAT_INTERVAL,
                    Err(error) => {
                        debug!(actor = self.name(), error, "cannot look for a second cluster on the store");
                        BACKOFF_MAX.min(interval * 2)
                    }
                };
                if number % HEARTBEATS_PER_SNAPSHOT == 0 {
                    self.read_oldest_snapshot().await;
                    self.read_overdue_types().await;
                }
            }
            was_shared = self.log_second_cluster(was_shared);
            sleep(interval).await;
        }
    }

    async fn swap_heartbeat(&self, number: u64) -> Result<(), String> {
        let context = &self.shared().context;
        let group = self.group();
        let Some(me) = group.on(&context.name) else { return Ok(()) };
        let cluster = context.config.cluster.clone();
        let own = Heartbeat { cluster, node: me.node.clone(), incarnation: me.incarnation, number };
        let id = StateId { actor: HEARTBEATS, id: self.name().to_owned() };
        let swap = isolated(self.monitor.store().swap_heartbeat(&id, calls::encode(&own)));
        let former = timeout(self.monitor.request_limit(), swap).await.map_err(|_| "it has timed out")??;
        if let Some(former) = former.and_then(|record| ciborium::from_reader(&record[..]).ok()) {
            self.neighbours().observe_heartbeat(context.uptime(), former, &self.group().view);
        }
        Ok(())
    }

    async fn read_oldest_snapshot(&self) {
        let read = timeout(self.monitor.request_limit(), isolated(self.monitor.store().oldest_snapshot()));
        match read.await {
            Ok(Ok(snapshot)) => self.neighbours().observe_snapshot(self.shared().context.uptime(), snapshot),
            Ok(Err(error)) => debug!(actor = self.name(), error, "cannot look for an old snapshot of the store"),
            Err(_) => {}
        }
    }

    async fn read_overdue_types(&self) {
        let Ok(store) = self.monitor.messages() else { return };
        match timeout(self.monitor.request_limit(), isolated(store.overdue_types())).await {
            Ok(Ok(types)) => self.neighbours().observe_overdue_types(self.shared().context.uptime(), types),
            Ok(Err(error)) => debug!(actor = self.name(), error, "cannot look for the overdue work of other types"),
            Err(_) => {}
        }
    }

    /// Logs a second cluster when it appears. Returns whether there is one.
    fn log_second_cluster(&self, was_shared: bool) -> bool {
        const MESSAGE: &str =
            "a second cluster hosts this type on the same store, and handles some of its messages and timers";
        let second = self.neighbours().second_cluster(self.shared().context.uptime(), self.home.has_shared_stores);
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
