//! Applies the rule for last copies, and probes origins where it requires that.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::AssertUnwindSafe,
    time::Duration,
};

use futures::{FutureExt, StreamExt, stream};
use tracing::debug;

use crate::{
    core::{
        balancer::{LastCopyInput, LastCopyRule},
        membership::{MemberState, OriginProblem},
    },
    key::{Key, NodeName},
    provider::{UpdateError, content},
    runtime::{Context, Shared, gossip::GossipState, lookup::Lookup, origins::Origins},
};

/// Origins that are probed at once, and probes at once for each that responds and has no limit.
const ORIGINS_AT_ONCE: usize = 4;
const PROBES_AT_ONCE: usize = 32;
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Asks the origin whether it has `key`. Returns `None` if the provider cannot tell.
pub(crate) async fn probe(context: &Context, origins: &Origins, key: &Key) -> Result<Option<bool>, UpdateError> {
    let Some(provider) = context.provider.as_ref().filter(|_| !context.is_offline) else { return Ok(None) };
    let probe = AssertUnwindSafe(async { provider.is_at_origin(key).await }).catch_unwind();
    let result = match tokio::time::timeout(PROBE_TIMEOUT, probe).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(UpdateError::Failed("the provider panicked in is_at_origin".into())),
        Err(_) => Err(UpdateError::Unavailable(format!("timed out after {PROBE_TIMEOUT:?}"))),
    };
    if matches!(result, Ok(Some(true)) | Err(_)) {
        let origin = origins.name_of(key);
        origins.backoff().record_response(context.uptime(), &origin, key, result.as_ref().err());
    }
    result
}

/// Decides whether last copies may go.
#[derive(Clone, Copy)]
pub(crate) struct LastCopyGuard<'a> {
    pub(crate) context: &'a Context,
    pub(crate) lookup: &'a Lookup,
    pub(crate) gossip: &'a GossipState,
    pub(crate) origins: &'a Origins,
}

impl<'a> LastCopyGuard<'a> {
    pub(crate) fn of(Shared { context, lookup, gossip, routing, .. }: &'a Shared) -> Self {
        Self { context, lookup, gossip, origins: &routing.origins }
    }

    /// Returns the rule for `key` at this moment.
    pub(crate) fn rule(self, key: &Key) -> LastCopyRule {
        let view = self.lookup.view.load();
        let is_down =
            |name: &NodeName| !view.is_alive(name) && view.member(name).is_none_or(|it| it.state != MemberState::Left);
        let holders = self.lookup.holders(key);
        // After a restart of the cluster, the pinned links to shared content may not be claimed yet.
        let is_starting = self.context.uptime() < self.context.config.repair_delay;
        let may_be_pinned = is_starting && content::id(key).is_some() && self.lookup.policy.has_pins();
        let input = LastCopyInput {
            is_pinned: may_be_pinned || self.lookup.policy.pinned(key).is_some(),
            is_disposable: self.lookup.is_disposable(key),
            is_origin_failing: self.is_origin_failing(key),
            dead_have_it: holders.iter().any(|(name, state)| state.has_it() && is_down(name)),
        };
        input.rule(self.context.config.last_copies)
    }

    /// Returns whether any member knows that `key` could not be fetched again now.
    fn is_origin_failing(self, key: &Key) -> bool {
        let now = self.context.uptime();
        let origin = self.origins.name_of(key);
        let applies = |problem: &OriginProblem| problem.origin == origin && problem.is_outage();
        self.origins.health().is_failing(now, &origin)
            || self.origins.backoff().is_limiting(now, &origin)
            || self.origins.failing().get(key).is_some()
            || self.gossip.own_origin_problems.load().iter().any(applies)
            || self.gossip.origin_problems.load().iter().any(applies)
    }

    /// Returns the keys whose last copies may go, after the probes that this takes. None starts after the uptime `stop`.
    pub(crate) async fn confirm(self, keys: Vec<Key>, stop: Duration) -> BTreeSet<Key> {
        let mut cleared = BTreeSet::new();
        let mut by_origin = BTreeMap::<_, Vec<_>>::new();
        for key in keys {
            match self.rule(&key) {
                LastCopyRule::Keep => {}
                LastCopyRule::Confirm => by_origin.entry(self.origins.name_of(&key)).or_default().push(key),
                LastCopyRule::Drop => {
                    cleared.insert(key);
                }
            }
        }
        let probes = stream::iter(by_origin.into_values()).map(|keys| self.confirm_at_one_origin(keys, stop));
        let confirmed: Vec<Vec<Key>> = probes.buffer_unordered(ORIGINS_AT_ONCE).collect().await;
        cleared.extend(confirmed.into_iter().flatten());
        cleared
    }

    /// Probes one key first, so that an origin that is down gets a single request.
    async fn confirm_at_one_origin(self, mut keys: Vec<Key>, stop: Duration) -> Vec<Key> {
        let is_limited = keys.iter().any(|key| self.origins.limits().ticket(key).is_some());
        let confirm =
            |key: Key| async move { (self.context.uptime() < stop && self.is_at_origin(&key).await).then_some(key) };
        let others =
            stream::iter(keys.split_off(1)).map(confirm).buffer_unordered(if is_limited { 1 } else { PROBES_AT_ONCE });
        stream::iter(keys).then(confirm).chain(others).flat_map(stream::iter).collect().await
    }

    /// Probes `key`. One that the origin does not confirm is excluded from eviction for a while.
    async fn is_at_origin(self, key: &Key) -> bool {
        let Self { context, origins, .. } = self;
        if !origins.may_probe(key) || self.is_origin_failing(key) {
            return false;
        }
        let origin = origins.name_of(key);
        let result = probe(context, origins, key).await;
        origins.backoff().record_probe(context.uptime(), &origin, key, &result);
        if let Err(error @ (UpdateError::Denied(_) | UpdateError::Unavailable(_))) = &result {
            origins.record(key, Some(error));
        }
        debug!(%key, %origin, ?result, "probed the origin for a last copy");
        matches!(result, Ok(Some(true)))
    }

    /// Returns whether an evicted last copy may be removed now, given a confirmation that is valid `until` then. While the
    /// removal was queued, the key may have been pinned.
    pub(crate) async fn may_remove(self, key: &Key, until: Duration) -> bool {
        let has_expired = self.rule(key) == LastCopyRule::Confirm && self.context.uptime() >= until;
        (!has_expired || self.is_at_origin(key).await) && self.rule(key) != LastCopyRule::Keep
    }
}
