//! Access to the cluster: its members, the holders of keys, and requests for data.
//!
//! Lookups are served from local memory, so they also work while this process is partitioned from the cluster.

#[cfg(feature = "gateway")]
mod anonymized;
mod barrier;
mod deny;
mod handler_run;
mod listed;
#[cfg(feature = "metrics")]
mod measured;
mod messages;
mod ownership;
mod reports;
mod status;
pub(crate) mod transport;
mod watching;

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, future::BoxFuture, stream::BoxStream};

pub use self::listed::{Condition, KeyEntry};
#[cfg(feature = "metrics")]
pub(crate) use self::measured::Measured;
pub(crate) use self::{
    barrier::{Barrier, Opener},
    handler_run::HandlerRun,
    messages::{MESSAGE_BYTES_MAX, UNREADABLE},
};
pub use self::{
    messages::{MessageError, Replied},
    reports::{
        DrainError, ForecastError, Holding, Location, MemberStatus, RemovedMember, RunningUpdate, Shortage, Status,
    },
    watching::WatchEvent,
};
use crate::{
    client::transport::{KeyOf, KeyTransport, PathTransport},
    config::{Changeable, ConfigError, NodeConfig, REPLICAS_MAX},
    core::{
        catalog::{self, Intent, IntentAck, IntentError, KeyPattern, Pin},
        events::{Event, LastRead, What},
        membership::{Member, MemberState, RemoveError, View},
        placement::{Change, Forecast, Forecaster, WEIGHT_SHARE},
        registry::HolderState,
    },
    key::{Key, KeyError, NodeName, Zone},
    net::{
        identity::{Credentials, Identity, IdentityError},
        wire::calls,
    },
    operations::{
        activity, blocks, broadcast_intent,
        drain::{self, Drained},
        events::{self, EventItem, History, Start},
        explain::{Explanation, explain, size},
        forget, key_sets,
        pages::pages,
        sole_copies::keys_only_with,
        update::{CONCURRENT_VARIANTS, UpdatedReplica, end_absences, merged, update, update_at_least},
    },
    provider::{Admission, AtLeast, UpdateError},
    route_error::RouteError,
    runtime::{Names, Shared, ports::registry::Which},
};

/// The concurrency and total time limit of size queries. Each one may run git on a holder.
const SIZES_CONCURRENCY: usize = 8;
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);

/// A short list of node names, stored inline.
pub type Nodes = Names;

/// A handle to the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// The observer node behind this client, if it joined on its own.
    observer: Option<Arc<Box<dyn Observer>>>,
    key_of: Option<KeyOf>,
    /// Set in the client of a durable actor's context. Its calls to actors and providers wait for this run's barrier.
    run: Option<Arc<HandlerRun>>,
}

/// The node behind a client that joined on its own.
#[async_trait]
pub(crate) trait Observer: Send + Sync {
    /// Shuts the observer down gracefully.
    async fn leave(self: Box<Self>);
}

/// # This handle
impl Client {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, observer: None, key_of: None, run: None }
    }

    pub(crate) fn within(self, run: Arc<HandlerRun>) -> Self {
        Self { run: Some(run), ..self }
    }

    fn barrier(&self) -> Barrier {
        self.run.as_ref().map(|run| run.barrier.clone()).unwrap_or_default()
    }

    /// Returns the run on whose behalf this client is used, if any.
    pub(crate) fn handler_run(&self) -> Option<Arc<HandlerRun>> {
        HandlerRun::current().or_else(|| self.run.clone())
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Creates a client that owns `observer`.
    pub(crate) fn of_observer(shared: Arc<Shared>, observer: Box<dyn Observer>) -> Self {
        Self { observer: Some(Arc::new(observer)), ..Self::new(shared) }
    }

    /// Sets how this client, its transport and a gateway on it map request paths to keys. A node without a provider
    /// needs this if the members' [`Provider::key_of`](crate::provider::Provider::key_of) is not the default.
    #[must_use]
    pub fn with_key_of(self, key_of: impl Fn(&str) -> Result<Key, KeyError> + Send + Sync + 'static) -> Self {
        Self { key_of: Some(Arc::new(key_of)), ..self }
    }

    /// Leaves the cluster, if this client joined on its own and is its last clone.
    pub async fn leave(self) {
        if let Some(observer) = self.observer.and_then(Arc::into_inner) {
            observer.leave().await;
        }
    }
}

/// # Members, and the keys that they hold
impl Client {
    /// Returns a snapshot of the members and the ring.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shared.lookup.view.snapshot()
    }

    /// Waits until the view satisfies `condition`, and returns it. Cancel safe.
    pub async fn view_when(&self, condition: impl Fn(&View) -> bool) -> Arc<View> {
        self.shared.lookup.view.wait_for(condition).await
    }

    /// Returns all known members ordered by name, including dead ones. Departed and leaving members are reported as not
    /// accepting keys; the [view](Client::view) keeps their last announced state.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let view = self.shared.lookup.view.load();
        let accepts_keys = |member: &Member| member.accepting && view.is_staying(&member.name);
        view.members().map(|member| Member { accepting: accepts_keys(member), ..member.clone() }).collect()
    }

    /// Returns the live members with a ready copy of `key`, in no particular order. The lookup is local and lock-free,
    /// and does not allocate for up to four nodes.
    #[must_use]
    pub fn nodes_for_key(&self, key: &Key) -> Nodes {
        self.shared.lookup.ready_holders(key)
    }

    /// Returns the keys that `node` can serve, in order, by scanning all known keys. The list is incomplete while
    /// `node` scans its disk or the local registry restarts; see [`Status::converged`].
    pub async fn keys_for_node(&self, node: &NodeName) -> Vec<Key> {
        let is_ready = |key: &Key| self.shared.lookup.index.state(key, node).is_some_and(HolderState::is_there);
        let mut found = Vec::new();
        let mut pages = pin!(pages(&self.shared.ports.registry, None, self.shared.context.limits.page_keys));
        while let Some(Ok(page)) = pages.next().await {
            found.extend(page.keys.into_iter().filter(is_ready));
        }
        found
    }

    /// Returns up to `limit` known keys with `prefix` that follow `after`, in order.
    pub async fn keys(&self, prefix: &str, after: Option<Key>, limit: usize) -> Vec<Key> {
        self.shared.ports.registry.keys(Which::All, after, prefix, limit).await.unwrap_or_default()
    }

    /// Returns the holders and owners of `key`.
    #[must_use]
    pub fn locate(&self, key: &Key) -> Location {
        let owners = self.shared.lookup.owners(&self.shared.lookup.view.load(), key).into_vec();
        Location {
            key: key.clone(),
            owners,
            holders: self.holders(key),
            pinned: self.shared.lookup.policy.pinned(key).is_some(),
        }
    }

    /// Explains the placement of `key` and what its nodes plan to do with it. Querying them takes a few seconds at
    /// most.
    ///
    /// Cancel safe.
    pub async fn explain(&self, key: &Key) -> Explanation {
        explain(&self.shared, key).await
    }

    /// Removes a permanently lost member and its claims. The removal applies here on return, and reaches the other
    /// nodes within seconds. If the member starts again, it joins as a new one.
    ///
    /// If the call is cancelled, the member may or may not have been removed.
    ///
    /// # Errors
    /// See [`RemoveError`].
    pub async fn remove_member(&self, name: &NodeName) -> Result<RemovedMember, RemoveError> {
        if self.shared.context.provider.is_none() {
            return Err(RemoveError::Observer(name.clone()));
        }
        let known = self.shared.lookup.view.load().member(name).map(|member| member.state.is_alive());
        match known {
            None => return Err(RemoveError::Unknown(name.clone())),
            Some(true) => return Err(RemoveError::Alive(name.clone())),
            Some(false) => {}
        }
        let Shared { ports, lookup, .. } = &*self.shared;
        let sole =
            keys_only_with(&ports.registry, lookup, &[name.clone()].into(), self.shared.context.limits.page_keys).await;
        let sole = sole.ok_or(RemoveError::Stopping)?;
        self.shared.ports.membership.remove(name.clone()).await.map_err(|_| RemoveError::Stopping)??;
        Ok(RemovedMember { node: name.clone(), only_there: sole.get(name).copied().unwrap_or(0) })
    }
}

/// # Updating, pinning and forgetting keys
impl Client {
    /// Updates every replica of `key`: one holder fetches from the origin, regardless of cached failures, and the
    /// others copy from it. If no node holds the key, its first owner fetches it. Returns each node's result.
    /// For a package of a mirror, it updates all held indexes, tags and variants, and ends the cached absence of others.
    ///
    /// Cancelling stops the waiting, not the updates.
    ///
    /// # Errors
    /// The key could not be fetched, or the node that fetches it from the origin failed.
    pub async fn update(&self, key: &Key) -> Result<Vec<UpdatedReplica>, RouteError> {
        let keys = key_sets::mutable_children(&self.shared.as_ref().into(), key).await;
        let ended = Box::pin(end_absences(&self.shared, key));
        if keys.is_empty() && self.nodes_for_key(key).is_empty() {
            // The fetch must find the absence ended, also at an upstream tier.
            ended.await;
            return self.update_one(key).await;
        }
        // An unreachable member delays that, and would meanwhile drop out of the holders that the result names.
        futures::future::join(ended, Box::pin(self.update_held(key, keys))).await.1
    }

    /// Updates `key` if it is held, and its mutable `children`.
    async fn update_held(&self, key: &Key, mut children: Vec<Key>) -> Result<Vec<UpdatedReplica>, RouteError> {
        if children.is_empty() {
            return self.update_one(key).await;
        }
        children.extend((!self.nodes_for_key(key).is_empty()).then(|| key.clone()));
        let updates = futures::stream::iter(children).map(|key| async move { self.update_one(&key).await });
        merged(updates.buffered(CONCURRENT_VARIANTS).collect().await)
    }

    fn update_one<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<UpdatedReplica>, RouteError>> {
        Box::pin(async move {
            let updated = self.shared.context.while_running(key, Box::pin(update(&self.shared, key))).await;
            // Invalidate cached responses.
            self.shared.lookup.index.count_change(key);
            if let Ok([first, ..]) = updated.as_deref() {
                Box::pin(blocks::complete(&self.shared, key, &first.node)).await?;
            }
            updated
        })
    }

    /// Updates every replica of `key` to at least `wanted`, such as a commit that was just pushed. The origin is
    /// contacted only if the copies lack it, and concurrent callers share that request.
    ///
    /// # Errors
    /// The origin does not have it, or is unavailable.
    pub async fn update_at_least(&self, key: &Key, wanted: &AtLeast) -> Result<Vec<UpdatedReplica>, RouteError> {
        let updated = self.shared.context.while_running(key, update_at_least(&self.shared, key, wanted)).await;
        self.shared.lookup.index.count_change(key);
        updated
    }

    /// Maps a repository's URLs or path to its key; see [`Provider::key_of_repository`]. Returns `None` on an observer.
    ///
    /// [`Provider::key_of_repository`]: crate::provider::Provider::key_of_repository
    #[must_use]
    pub fn key_of_repository(&self, urls: &[&str], path: Option<&str>) -> Option<Key> {
        self.shared.context.provider.as_ref()?.key_of_repository(urls, path)
    }

    /// Pins `key` to `replicas` nodes, or to the configured number with `None`. The key is fetched without waiting for
    /// a request, even if the origin recently lacked it. Its [children](Client::children) inherit the pin. A key with
    /// `*` (any characters, including slashes) or `?` (one character) is a pattern, and pins matching keys once they
    /// have been requested.
    ///
    /// Returns when the pin is durable on this node and on all reachable members, which the result lists. If the call
    /// is cancelled, the pin may or may not apply.
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn pin(&self, key: &Key, replicas: Option<usize>) -> Result<IntentAck, IntentError> {
        let replicas = replicas.unwrap_or_else(|| self.shared.lookup.policy.configured(key));
        let valid = u8::try_from(replicas).ok().filter(|_| (1..=REPLICAS_MAX).contains(&replicas));
        let replicas = valid.ok_or(IntentError::Replicas(replicas))?;
        if let Some(provider) = &self.shared.context.provider {
            let may = if catalog::is_pattern(key) { provider.may_fetch_some(key) } else { provider.may_fetch(key) };
            may.map_err(|reason| IntentError::Refused { key: key.clone(), reason })?;
        }
        broadcast_intent::write(&self.shared.as_ref().into(), key.clone(), Intent::Pin { replicas }).await
    }

    /// Removes a [pin](Client::pin). Pinned patterns that match the key still apply.
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn unpin(&self, key: &Key) -> Result<IntentAck, IntentError> {
        broadcast_intent::write(&self.shared.as_ref().into(), key.clone(), Intent::Unpin).await
    }

    /// Returns all pinned keys and patterns, in order.
    pub async fn pins(&self) -> Vec<Pin> {
        self.shared.ports.catalog.pins().await.unwrap_or_default()
    }

    /// Unpins `key` and its [children](Client::children), and deletes all their copies. A member that is down deletes
    /// its copies when it returns. A later request fetches the key again. Like [`Client::pin`], this returns when the
    /// change is durable; the copies are deleted shortly after. A cached "not found" ends too. Here `?` is an ordinary
    /// character; for patterns and keys with `*`, use [`Client::forget_matching`].
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn forget(&self, key: &Key) -> Result<IntentAck, IntentError> {
        if key.as_str().contains('*') {
            return Err(IntentError::Pattern(key.clone()));
        }
        forget::key(&self.shared.as_ref().into(), key).await
    }

    /// [Forgets](Client::forget) every known or pinned key that matches `pattern`; see [`Client::pin`] for the syntax.
    /// Pinned patterns stay. [`IntentAck::keys`] is zero if nothing matches.
    ///
    /// # Errors
    /// See [`IntentError`]. Some keys may have been forgotten; repeating the call is safe.
    pub async fn forget_matching(&self, pattern: &Key) -> Result<IntentAck, IntentError> {
        forget::matching(&self.shared.as_ref().into(), pattern).await
    }

    /// Returns the known keys that match `pattern`, in order, without those that [belong](Client::children) to another
    /// key. See [`Client::pin`] for the syntax.
    pub async fn keys_matching(&self, pattern: &Key) -> Vec<Key> {
        let parts = self.shared.as_ref().into();
        let pattern = KeyPattern::new(pattern);
        let matches = |key: &Key| pattern.matches(key) && self.shared.lookup.policy.parent_of(key).is_none();
        key_sets::find(&parts, Which::All, pattern.prefix(), usize::MAX, matches).await.unwrap_or_default()
    }

    /// Returns the known keys whose [parent](crate::provider::Provider::parent_of) is `key`, such as the LFS objects of
    /// a repository. An observer has no provider and finds none.
    pub async fn children(&self, key: &Key) -> Vec<Key> {
        key_sets::children(&self.shared.as_ref().into(), key).await.unwrap_or_default()
    }

    /// Returns whether a change of `key` at its origin calls for an [update](Client::update): the key is held, being
    /// fetched or pinned, or an owner has recently failed to fetch it and may still have that result cached.
    pub async fn is_in_demand(&self, key: &Key) -> bool {
        let lookup = &self.shared.lookup;
        if !lookup.live_holders(key).is_empty() || self.has_pin(key) {
            return true;
        }
        let parts = self.shared.as_ref().into();
        let owners = lookup.live_owners(&lookup.view.snapshot(), key);
        let replies = futures::future::join_all(owners.iter().map(|owner| activity::at(&parts, owner, key))).await;
        replies.into_iter().flatten().any(|activity| activity.failed)
    }
}

/// # Changing the cluster
impl Client {
    /// Applies the reloadable settings of `config`: `refresh`, `drop_deleted`, `origin_limits` and
    /// `repair_bytes_per_second`. New limits also apply to queued work.
    ///
    /// # Errors
    /// A setting is out of range. Nothing was changed.
    pub fn change_settings(&self, config: &NodeConfig) -> Result<(), ConfigError> {
        config.check()?;
        self.shared.context.present.send_replace(Changeable::of(config));
        self.shared.routing.copy_rate.limit_to(config.repair_bytes_per_second);
        self.shared.ports.updater.limits_changed();
        Ok(())
    }

    /// Replaces this node's cluster credentials. Open connections stay up, so members can rotate one at a time, as long
    /// as each accepts the certificates of all others.
    ///
    /// # Errors
    /// The credentials are unreadable or belong to another node. The old ones stay in use.
    pub fn change_credentials(&self, credentials: &Credentials) -> Result<(), IdentityError> {
        let context = &self.shared.context;
        let identity = Identity::new(&context.name, context.config.cluster.as_deref(), credentials)?;
        self.shared.lifecycle.certificates.replace_all(identity.expiries.clone());
        self.shared.peers.net.replace_identity(identity);
        Ok(())
    }

    /// Takes `node` out of service. It stops accepting keys, hands over those that only it holds, and leaves.
    /// `time_limit` is the timeout; with `None`, the drain continues until it has made no progress for this node's
    /// `drain_timeout`. Unless `force` is set, the last live holder
    /// of a key does not leave, and the result lists such keys. The node serves requests until it is stopped, and
    /// returns to service when it restarts.
    ///
    /// Cancelling leaves it draining.
    ///
    /// # Errors
    /// See [`DrainError`].
    pub async fn drain(
        &self,
        node: &NodeName,
        force: bool,
        time_limit: Option<Duration>,
    ) -> Result<Drained, DrainError> {
        let ms = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        let stalled = calls::DrainTimeout::Stalled(ms(self.shared.context.config.drain_timeout));
        let timeout = time_limit.map(ms).map_or(stalled, calls::DrainTimeout::Total);
        if *node == self.shared.context.name {
            return Ok(drain::drain(&self.shared, force, timeout).await);
        }
        let unknown = || DrainError::NotAlive(node.clone());
        let state = self.shared.lookup.view.load().member(node).map(|member| member.state).ok_or_else(unknown)?;
        if state == MemberState::Left {
            return Ok(Drained {
                node: node.clone(),
                left: true,
                remaining: 0,
                keys: Vec::new(),
                unchecked: 0,
                handed_off: 0,
                evicted: 0,
            });
        }
        state.is_alive().then_some(()).ok_or_else(unknown)?;
        let drained = drain::at_peer(&self.shared, node, force, timeout).await;
        drained.map_err(|error| DrainError::Unreachable { node: node.clone(), reason: error.to_string() })
    }

    /// Forecasts which keys a membership change would move, without moving any. It considers only the ring, not full
    /// members or hot keys. It scans all known keys, and samples their sizes to estimate the bytes.
    ///
    /// # Errors
    /// The change removes a member that owns no keys, or the registry stops meanwhile.
    pub async fn forecast(&self, change: &Change) -> Result<Forecast, ForecastError> {
        self.forecast_with_zones(change, &BTreeMap::new()).await
    }

    /// Like [`forecast`](Self::forecast), with the zones of the members that join or change their zone.
    ///
    /// # Errors
    /// As for `forecast`.
    pub async fn forecast_with_zones(
        &self,
        change: &Change,
        zones: &BTreeMap<NodeName, Zone>,
    ) -> Result<Forecast, ForecastError> {
        let view = self.shared.lookup.view.snapshot();
        let on_ring = |name: &NodeName| view.ring().nodes().binary_search(name).is_ok();
        if let Some(stranger) = change.without.iter().find(|name| !on_ring(name)) {
            return Err(ForecastError::NoOwner(stranger.clone()));
        }
        let weight = |name: &NodeName| view.member(name).map_or(WEIGHT_SHARE, |member| member.weight);
        let members = view.ring().nodes().iter().map(|name| (name.clone(), weight(name)));
        let zone_of = |name: &NodeName| zones.get(name).or(view.zone_of(name)).cloned();
        let mut forecaster = Forecaster::new(view.ring().clone(), members, change)
            .with_zones(zone_of, self.shared.context.config.replicas)
            .with_dead(view.members().map(|member| member.name.clone()).filter(|name| !view.is_alive(name)));
        let mut pages = pin!(pages(&self.shared.ports.registry, None, self.shared.context.limits.page_keys));
        while let Some(page) = pages.next().await {
            let page = page.map_err(|_| ForecastError::Interrupted)?;
            for key in page.keys.iter() {
                forecaster.add(key, self.shared.lookup.policy.replicas(key));
                forecaster.add_holders(self.shared.lookup.all_with_copy(key));
            }
        }
        let sizes = self.sizes(forecaster.sample().cloned().collect()).await;
        Ok(forecaster.finish(sizes))
    }

    /// Returns the sizes of as many of `keys` as the time limit allows.
    async fn sizes(&self, keys: Vec<Key>) -> Vec<u64> {
        let sizes = futures::stream::iter(keys).map(|key| {
            let shared = self.shared.clone();
            async move { size(&shared, &key).await }
        });
        let in_time = sizes.buffer_unordered(SIZES_CONCURRENCY).take_until(Box::pin(tokio::time::sleep(SIZES_TIMEOUT)));
        in_time.filter_map(std::future::ready).collect().await
    }

    /// Returns whether `key` itself is pinned, ignoring patterns.
    pub(crate) fn has_pin(&self, key: &Key) -> bool {
        self.shared.lookup.policy.standing(key).pinned.is_some()
    }
}

/// # Events
impl Client {
    /// Streams the events of all nodes, starting `since` ago (at most an hour for other nodes). A non-empty `prefix`
    /// selects events about matching keys. Each event names its cause, and the events of one node arrive in order. The
    /// stream never ends, and reports a gap if the reader falls thousands of events behind. Returns `None` if this node
    /// has too many readers.
    #[must_use]
    pub fn events(&self, since: Duration, prefix: impl Into<String>) -> Option<BoxStream<'static, EventItem>> {
        events::listen(&self.shared, Start::Since(since), prefix.into())
    }

    /// Like [`events`](Self::events), resuming after `last`. Recent events of other nodes may be repeated.
    pub(crate) fn events_after(&self, last: LastRead, prefix: String) -> Option<BoxStream<'static, EventItem>> {
        events::listen(&self.shared, Start::After(last), prefix)
    }

    /// Collects the events about `key` from all live members. Cancel safe.
    pub async fn history(&self, key: &Key) -> History {
        events::history(&self.shared, key).await
    }

    /// Returns this node's retained events, oldest first.
    #[must_use]
    pub fn past_events(&self) -> Vec<Event> {
        self.shared.events.own(0, None, usize::MAX)
    }

    /// Records an operator's change, accepted or refused, as an event.
    pub(crate) fn note_change(&self, what: String, by: String, refused: Option<String>) {
        self.shared.events.note(&What::Asked { what, by, refused });
    }

    /// Returns this node's wall clock, in milliseconds since the Unix epoch.
    #[cfg(feature = "gateway")]
    pub(crate) fn unix_ms(&self) -> u64 {
        self.shared.context.world.unix_ms()
    }

    /// Returns whether a live node holds or is fetching `key`.
    pub(crate) fn is_held_or_fetching(&self, key: &Key) -> bool {
        self.shared.lookup.live_holders(key).into_iter().any(|(_, state)| state != HolderState::Failed)
    }

    #[cfg(feature = "gateway")]
    pub(crate) fn is_repository(&self, key: &Key) -> bool {
        self.shared.context.provider.as_ref().is_some_and(|provider| provider.scoped(key).is_some())
    }

    /// Returns the key whose read permission covers `key`; see [`Provider::read_as`].
    ///
    /// [`Provider::read_as`]: crate::provider::Provider::read_as
    #[cfg(feature = "gateway")]
    pub(crate) fn read_as(&self, key: &Key) -> Key {
        self.shared.context.provider.as_ref().map_or_else(|| key.clone(), |provider| provider.acl_key(key))
    }

    /// Asks the origin whether this credential may read `key`; see [`Provider::admits`].
    ///
    /// [`Provider::admits`]: crate::provider::Provider::admits
    #[cfg(feature = "gateway")]
    pub(crate) async fn admits(
        &self,
        key: &Key,
        credential: Option<&http::HeaderValue>,
    ) -> Result<Admission, UpdateError> {
        self.shared.context.require_online()?;
        match &self.shared.context.provider {
            Some(provider) => provider.authorize(key, credential).await,
            None => Err(UpdateError::Failed("an observer has no provider".to_owned())),
        }
    }
}

/// # Requests for data
impl Client {
    /// Maps a request path to its key. Without a provider, the path is the key. Use this to normalize user input: with
    /// git, `/org/repo.git/` is the key `org/repo`.
    ///
    /// # Errors
    /// The path names no key.
    pub fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        self.transport().key_of(path)
    }

    /// Returns a transport for requests about `key`.
    #[must_use]
    pub fn transport_for_key(&self, key: Key) -> KeyTransport {
        KeyTransport::new(self.shared.clone(), key, self.barrier())
    }

    /// Returns a transport that derives the key from each request's path.
    #[must_use]
    pub fn transport(&self) -> PathTransport {
        PathTransport::new(self.shared.clone(), self.key_of.clone(), self.barrier())
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("node", &self.shared.context.name).finish_non_exhaustive()
    }
}
