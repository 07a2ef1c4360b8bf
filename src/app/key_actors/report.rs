//! What a host tells operators about its actors. None of it starts one.

use std::{
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use futures::future::BoxFuture;

use super::{
    host::{Entry, Host},
    messages::{Describe, Description, KEYS_LISTED, ListKeys},
};
use crate::{
    core::app::report::AppReport,
    key::Key,
    runtime::context::{REPORT_SLICE_ACTORS, Reporter},
};

impl Reporter for Host {
    fn add_to<'a>(&'a self, all: &'a mut AppReport) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut report = self.meter.report(self.protocol.name(), self.protocol.version());
            let mut after = Unbounded;
            loop {
                let now = self.home.shared.context.uptime();
                let mut last = None;
                for (key, entry) in self.entries().range((after, Unbounded)).take(REPORT_SLICE_ACTORS) {
                    report.instances += u64::from(entry.running.is_some());
                    report.add_load(key, entry.activity.load(now));
                    last = Some(key.clone());
                }
                let Some(last) = last else { break };
                after = Excluded(last);
                tokio::task::yield_now().await;
            }
            all.actors.push(report);
        })
    }
}

impl Host {
    pub(super) async fn on_describe(self: Arc<Self>, key: Key, _: Describe) -> Description {
        let now = self.home.shared.context.uptime();
        let describe = |entry: &Entry| Description {
            is_durable: false,
            is_in_memory: entry.running.is_some(),
            load: entry.activity.load(now),
        };
        self.entries().get(&key).map(|entry| describe(entry)).unwrap_or_default()
    }

    pub(super) async fn on_list_keys(self: Arc<Self>, _: Key, ListKeys { after }: ListKeys) -> Vec<Key> {
        let after = after.and_then(|text| Key::new(text).ok()).map_or(Unbounded, Excluded);
        let entries = self.entries();
        let running = entries.range((after, Unbounded)).filter(|(_, entry)| entry.running.is_some());
        running.take(KEYS_LISTED).map(|(key, _)| key.clone()).collect()
    }
}
