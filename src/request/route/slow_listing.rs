//! Lets a git listing wait beyond its deadline while a holder is still checking the origin.
//!
//! The listing of a large repository can take minutes on a slow link. Each request needs a check of its own, so a retry would not
//! help. A check ends by itself when its origin falls silent, so one that runs is making progress.

use std::{future::ready, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{
    core::{
        placement::FAILOVERS_MAX,
        router::{Awaits, Subject},
    },
    key::{Key, NodeName},
    net::wire::calls::IsChecking,
    request::revalidate::listing_timeout,
    runtime::{Shared, validations::ValidationTerms},
};

/// Completes at `deadline`. For a listing, extends `deadline` to one request timeout after a check was last seen running. Cancel safe.
pub(super) async fn until_deadline(shared: &Shared, key: &Key, terms: &ValidationTerms, deadline: &mut Instant) {
    let request_timeout = shared.context.config.request_timeout;
    let latest = Instant::now() + listing_timeout(shared);
    let mut long_wait = None;
    while terms.awaits == Awaits::Listing && Instant::now() + request_timeout / 2 < *deadline {
        sleep_until(*deadline - request_timeout / 2).await;
        let subject = (key.clone(), terms.scope.clone());
        // A busy holder has all of the remaining time to reply.
        if timeout_at(*deadline, Box::pin(is_checked(shared, &subject, request_timeout / 2))).await != Ok(true) {
            break;
        }
        long_wait = long_wait.or_else(|| shared.routing.long_waits.try_acquire(key));
        if long_wait.is_none() {
            break;
        }
        *deadline = latest.min(Instant::now() + request_timeout);
    }
    sleep_until(*deadline).await;
}

/// Returns whether one of the holders that would validate `subject` is checking it.
async fn is_checked(shared: &Shared, subject: &Subject, timeout: Duration) -> bool {
    let holders = shared.lookup.holders_by_preference(&subject.0);
    let replies = holders.iter().take(1 + FAILOVERS_MAX).map(|node| is_checked_by(shared, subject, node, timeout));
    FuturesUnordered::from_iter(replies).any(ready).await
}

async fn is_checked_by(shared: &Shared, subject: &Subject, node: &NodeName, timeout: Duration) -> bool {
    if *node == shared.context.name {
        return shared.routing.validations.checks.is_running(subject);
    }
    let (key, scope) = subject.clone();
    let Ok(peer) = shared.peers.peer(node).await else { return false };
    matches!(peer.call(IsChecking { key, scope }, timeout).await, Ok(true))
}
