//! Serves the membership feed that observers follow.

use std::{collections::VecDeque, sync::Arc};

use futures::{StreamExt, stream::BoxStream};

use super::observer_feed::FeedState;
use crate::{net::wire::MemberNews, runtime::Shared};

/// Streams this node's observations: a snapshot, then changes at most once per gossip round. Returns `None` if there
/// are too many observers.
pub(crate) fn watch(shared: &Arc<Shared>) -> Option<BoxStream<'static, MemberNews>> {
    let place = shared.gossip.watchers.admit()?;
    let mut changes = shared.gossip.sightings.subscribe();
    changes.mark_changed();
    let start = (shared.clone(), changes, FeedState::default(), VecDeque::new(), place);
    let news = futures::stream::unfold(start, |(shared, mut changes, mut told, mut parts, place)| async move {
        loop {
            if let Some(part) = parts.pop_front() {
                return Some((part, (shared, changes, told, parts, place)));
            }
            changes.changed().await.ok()?;
            if told != FeedState::default() {
                // Changes within one round are sent together.
                tokio::time::sleep(shared.context.config.profile.gossip_interval).await;
            }
            parts = told.news(&shared.gossip.sightings.snapshot(), shared.context.limits.told_members).into();
        }
    });
    Some(news.boxed())
}
