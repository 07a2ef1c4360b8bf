//! Moves the actors that belong elsewhere, some at a time. The others keep running until their turn, or until a caller has their new
//! host claim them.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use tokio::{sync::oneshot, time::timeout};
use tracing::warn;

use super::host::Host;
use crate::{core::app::handoff::Place, key::Key, util::running_time};

const CONCURRENT_MOVES: usize = 256;
/// A move that takes longer, such as that of a busy actor, makes room for another one.
const SLOW_MOVE: Duration = Duration::from_secs(1);

impl Host {
    /// Looks at all keys after each change of the members, and when this node departs.
    pub(super) async fn keep_moving(self: Arc<Self>) {
        let departing = &self.home.shared.context.services.departing;
        let mut views = self.home.shared.lookup.view.subscribe();
        loop {
            let is_departing = departing.is_cancelled();
            let keys: Vec<Key> = self.entries().keys().cloned().collect();
            let moves = stream::iter(keys).filter_map(|key| self.begin_move(key));
            moves.for_each_concurrent(CONCURRENT_MOVES, |ended| async { drop(timeout(SLOW_MOVE, ended).await) }).await;
            tokio::select! {
                biased;
                () = departing.cancelled(), if !is_departing => {}
                _ = views.changed() => {}
            }
        }
    }

    /// Returns a channel that closes at the end of the move, unless the key stays or is moving already.
    async fn begin_move(self: &Arc<Self>, key: Key) -> Option<oneshot::Receiver<()>> {
        tokio::task::coop::consume_budget().await;
        if self.place(&key) == Place::Here {
            return None;
        }
        self.hurry(&key, self.entries().get_mut(&key)?)
    }

    /// Starts a driver for every entry when this node departs. The node waits for the drivers, and each reports the loss of its own state.
    pub(super) async fn wake_all_on_departure(self: Arc<Self>) {
        self.home.shared.context.services.departing.cancelled().await;
        let keys: Vec<Key> = self.entries().keys().cloned().collect();
        for key in keys {
            self.wake(&key);
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Ends the handoffs of a departing node once they make no progress. One handoff timeout is for an instance to stop, and one for
    /// its transfer.
    pub(super) async fn limit_departure(self: Arc<Self>) {
        self.home.shared.context.services.departing.cancelled().await;
        if self.home.is_departure_announced().await {
            let limit = self.home.handoff_timeout.saturating_mul(2);
            while running_time::timeout(limit, self.handed_off.notified()).await.is_some() {}
        } else {
            warn!(
                actor = self.protocol.name(),
                "no node takes the actors, because etcd has not recorded that this one stops"
            );
        }
        self.overdue.cancel();
    }
}
