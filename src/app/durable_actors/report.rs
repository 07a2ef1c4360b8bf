//! What a host tells operators about its actors, from its memory.

use std::{
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;

use super::{host::Host, instance::Instance, quota::Quota};
use crate::{
    app::key_actors::{Describe, Description},
    core::app::{
        report::{AppReport, DurableReport, SecondCluster},
        seniority::Tenancy,
        statistics::ActorLoad,
    },
    key::Key,
    runtime::context::{REPORT_SLICE_ACTORS, Reporter},
};

impl Reporter for Host {
    fn add_to<'a>(&'a self, all: &'a mut AppReport) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut report = self.meter.report(self.name(), self.settings.version);
            report.instances = self.instances();
            let mut after = None;
            loop {
                let now = self.shared().context.uptime();
                let slice = self.running_after(after);
                for instance in &slice {
                    report.add_load(&instance.key, self.load_of(instance, now));
                }
                let Some(last) = slice.last() else { break };
                after = Some(last.key.clone());
                drop(slice);
                tokio::task::yield_now().await;
            }
            report.durable = Some(self.durable_report());
            all.actors.push(report);
        })
    }
}

impl Host {
    pub(super) async fn on_describe(self: Arc<Self>, key: Key, _: Describe) -> Description {
        let (_, table) = self.table();
        let running = table.running.get(&key).map(|(instance, _)| instance.clone());
        let is_in_memory = running.is_some() || table.idle.contains(&key);
        drop(table);
        let load = running.map(|instance| self.load_of(&instance, self.shared().context.uptime()));
        Description { is_durable: true, is_in_memory, load: load.unwrap_or_default() }
    }

    fn instances(&self) -> u64 {
        let (_, table) = self.table();
        (table.running.len() + table.idle.count()) as u64
    }

    fn running_after(&self, after: Option<Key>) -> Vec<Arc<Instance>> {
        let (_, table) = self.table();
        let running = table.running.range((after.map_or(Unbounded, Excluded), Unbounded));
        running.take(REPORT_SLICE_ACTORS).map(|(_, (instance, _))| instance.clone()).collect()
    }

    /// A call counts until its save has ended, since that is what a busy actor's callers wait for. The running one does not.
    fn load_of(&self, instance: &Instance, now: Duration) -> ActorLoad {
        let load = instance.activity.load(now);
        let unread_queues = self.deliveries().waiting(&instance.key) as u64;
        let queued = load.queued.saturating_sub(load.busy_for.is_some().into()) + unread_queues;
        ActorLoad { queued, ..load }
    }

    fn durable_report(&self) -> DurableReport {
        let now = self.shared().context.uptime();
        let late = self.backlog().report(now);
        let mut report = self.monitor.report(now, late);
        let is_used_up = self.quotas.handlers.as_ref().is_some_and(Quota::is_used_up);
        report.used_up_permits = self.settings.concurrent_handlers_max.filter(|_| is_used_up);
        report.watched_actors = self.watches.actors() as u64;
        report.watchers = self.watches.streams();
        let neighbours = self.neighbours();
        report.second_cluster = match self.monitor.tenancy() {
            Tenancy::Excluded(name) => Some(SecondCluster { name, is_senior: true, ..SecondCluster::default() }),
            _ => neighbours.second_cluster(now, self.home.stores.are_shared),
        };
        report.old_snapshot = neighbours.old_snapshot(now);
        report.unhosted = neighbours.unhosted_types(now, &self.group().view);
        report
    }
}
