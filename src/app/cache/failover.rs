//! Repeats a failed load at other nodes, because the cause may be this node's own route to the database.
//!
//! The leader does that within its single flight. A retry that succeeds earns two more, so a sick node soon sends all its loads
//! elsewhere. One that fails earns nothing, so a database that is down gets only a fifth more queries.
//!
//! If a node's loads hang, the first ones wait for `load_timeout`. Once such a load has succeeded elsewhere, later ones are also tried
//! there after a third of `hedge_after`, which is 100 ms with the profile `lan`.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures::FutureExt;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    batch::Batch,
    entry::Entry,
    error::CacheError,
    local::{Loaded, Local, Retries, ring_key},
    messages::{Found, Get, Purpose},
};
use crate::util::counted::Counted;

/// How often a node may try all its peers for free, to find out whether the database is back for them.
const FREE_INTERVAL: Duration = Duration::from_millis(500);

impl Local {
    /// Loads a value here or at another node. If that fails, the error is that of this node's loader.
    pub(super) async fn load(&self, get: &Get, batch: Option<&Batch>) -> Loaded {
        let config = &self.shared().context.config;
        let began = Instant::now();
        let hedge_delay = config.profile.hedge_after / 3;
        let hedge = async {
            let _ = self.retries.hangs.subscribe().wait_for(|hangs| *hangs).await;
            sleep(hedge_delay).await;
            self.load_elsewhere(get, batch).boxed().await
        };
        let loaded = tokio::select! {
            biased;
            loaded = self.load_here(get, batch) => loaded,
            Some(entry) = hedge => return Ok(entry),
        };
        let Err(error) = loaded else {
            self.retries.hangs.send_if_modified(std::mem::take);
            return loaded;
        };
        // Every node would find the same cycle.
        if error.to_string().contains(&CacheError::Cycle(String::new()).to_string()) {
            return Err(error);
        }
        let was_slow = began.elapsed() > config.profile.hedge_after;
        // The rest of the request timeout lets the error reach the caller.
        let deadline = began + config.request_timeout * 3 / 4;
        let entry = timeout_at(deadline, self.load_elsewhere(get, batch).boxed()).await.ok().flatten().ok_or(error)?;
        if was_slow {
            self.retries.hangs.send_replace(true);
        }
        Ok(entry)
    }

    async fn load_elsewhere(&self, get: &Get, batch: Option<&Batch>) -> Option<Entry> {
        let context = &self.shared().context;
        let group = self.group();
        let key = ring_key(&get.id);
        let peers = group.owners(&key).filter(|peer| peer.node != context.name);
        let peers: Vec<_> = peers.take(context.config.attempts.saturating_sub(1)).collect();
        let retry = Get { purpose: Purpose::Retry, ..get.clone() };
        let _running = self.retries.admit().await?;
        for peer in peers {
            let _delegated = self.home.waits.delegate(self.task_id(&get.id), peer.node.clone(), self.task_id(&get.id));
            let asked = Instant::now();
            let found = self.send_get(peer, &retry, batch).await.unwrap_or(Found::Nothing);
            if let Some(entry) = self.accept(found, asked, None) {
                self.retries.budget.give_back();
                self.retries.budget.give_back();
                self.retries.has_failed.store(false, Relaxed);
                return Some(entry);
            }
        }
        self.retries.has_failed.store(true, Relaxed);
        None
    }
}

impl Retries {
    /// Takes a token. If there is none, it waits for the running retries to earn one, unless the latest has failed.
    async fn admit(&self) -> Option<Counted<'_>> {
        self.budget.deposit();
        let _turn = self.turn.lock().await;
        let mut running = self.running.subscribe();
        loop {
            let others = *running.borrow_and_update();
            if self.budget.withdraw(Duration::ZERO) || self.take_free_token() {
                return Some(Counted::new(&self.running));
            }
            if others == 0 || self.has_failed.load(Relaxed) {
                return None;
            }
            running.changed().await.ok()?;
        }
    }

    fn take_free_token(&self) -> bool {
        let mut last = self.last_free.lock().expect("no panic under this lock");
        let is_due = last.is_none_or(|last| last.elapsed() >= FREE_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
