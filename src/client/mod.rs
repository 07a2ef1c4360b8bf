//! Access to the cluster: its members, the holders of keys, and requests for data.
//!
//! A client answers all reads from this process's own memory, also when the process is cut off from
//! all other nodes.

mod listed;
#[cfg(feature = "metrics")]
mod measured;
mod messages;
#[cfg(feature = "gateway")]
mod nameless;
mod ownership;
mod reports;
mod status;
mod watching;

use std::{pin::pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, stream::BoxStream};

pub use self::listed::{Condition, Listed};
#[cfg(feature = "metrics")]
pub(crate) use self::measured::Measured;
pub(crate) use self::messages::text_of;
pub use self::{
    messages::{MessageError, Replied},
    reports::{
        DrainError, ForecastError, Holding, Location, MemberStatus, RemovedMember, RunningUpdate, Shortage, Status,
    },
    watching::Watched,
};
use crate::{
    config::{Changeable, ConfigError, NodeConfig, REPLICAS_MAX},
    core::{
        catalog::{self, Intent, IntentAck, IntentError, KeyPattern, Pin},
        events::{Event, LastRead, What},
        membership::{Member, MemberState, RemoveError, View},
        placement::{Change, Forecast, Forecaster, WEIGHT_SHARE},
        registry::HolderState,
    },
    key::{Key, KeyError, NodeName},
    net::{
        identity::{Credentials, Identity, IdentityError},
        wire::calls,
    },
    operations::{
        activity,
        drain::{Drained, drain},
        events::{self, Heard, History, Start},
        explain::{Explanation, explain, size},
        forget, key_sets,
        pages::pages,
        sole_copies::keys_only_with,
        spread,
        update::{UpdatedReplica, update, update_at_least},
    },
    provider::{Admission, AtLeast, UpdateError},
    route_error::RouteError,
    runtime::{Names, Shared, ports::registry::Which},
    transport::{KeyTransport, PathTransport},
};

/// Sizes of keys that a client requests at once, and how long it does so in all. Each size may cost
/// a run of git on the node that has the key.
const SIZES_AT_ONCE: usize = 8;
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// A few node names, inline.
pub type Nodes = Names;

/// A handle to the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// The observer that this client is, if it joined on its own.
    observer: Option<Arc<Box<dyn Observer>>>,
}

/// The node that a client is, if it joined on its own.
#[async_trait]
pub(crate) trait Observer: Send + Sync {
    /// Ends the observer in good order.
    async fn leave(self: Box<Self>);
}

impl Client {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, observer: None }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// A client of the observer that it joined as, which ends when `observer` is dropped.
    pub(crate) fn of_observer(shared: Arc<Shared>, observer: Box<dyn Observer>) -> Self {
        Self { shared, observer: Some(Arc::new(observer)) }
    }

    /// Leaves the cluster, if this client joined on its own and is its last clone.
    pub async fn leave(self) {
        if let Some(observer) = self.observer.and_then(Arc::into_inner) {
            observer.leave().await;
        }
    }

    /// The members and the ring, as of now.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shared.lookup.view.snapshot()
    }

    /// Waits until the view satisfies `condition`, and returns it. Cancel safe.
    pub async fn view_when(&self, condition: impl Fn(&View) -> bool) -> Arc<View> {
        self.shared.lookup.view.wait_for(condition).await
    }

    /// All known members by name, including the dead. Members that are gone or leaving accept
    /// nothing; the [view](Client::view) keeps their last report, which holds their place.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let view = self.shared.lookup.view.load();
        let takes_keys = |member: &Member| member.accepting && view.is_staying(&member.name);
        view.members().map(|member| Member { accepting: takes_keys(member), ..member.clone() }).collect()
    }

    /// Live members that hold `key` ready, in no particular order. Local, lock-free, and without
    /// allocation for up to four of them.
    #[must_use]
    pub fn nodes_for_key(&self, key: &Key) -> Nodes {
        self.shared.lookup.ready_holders(key)
    }

    /// The keys that `node` holds ready, in order. Walks over all known keys. Keys are missing while `node` scans its
    /// disk, and while the registry here restarts: see [`Status::converged`].
    pub async fn keys_for_node(&self, node: &NodeName) -> Vec<Key> {
        let is_ready = |key: &Key| self.shared.lookup.index.state(key, node).is_some_and(HolderState::is_there);
        let mut found = Vec::new();
        let mut pages = pin!(pages(&self.shared.ports.registry, None, self.shared.context.limits.page_keys));
        while let Some(Ok(page)) = pages.next().await {
            found.extend(page.keys.into_iter().filter(is_ready));
        }
        found
    }

    /// At most `limit` known keys that begin with `prefix`, in order, beginning after `after`.
    pub async fn keys(&self, prefix: &str, after: Option<Key>, limit: usize) -> Vec<Key> {
        self.shared.ports.registry.keys(Which::All, after, prefix, limit).await.unwrap_or_default()
    }

    /// The nodes that hold `key` and the nodes that should.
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

    /// The nodes that hold `key` and the nodes that should, why, and what is about to happen to the
    /// key. The client asks the nodes concerned, for a few seconds at most.
    ///
    /// Cancel safe.
    pub async fn explain(&self, key: &Key) -> Explanation {
        explain(&self.shared, key).await
    }

    /// Removes a member that is gone for good from the lists of all nodes, with what they know
    /// about its keys. When this returns, the member is off this node's list; the other nodes learn
    /// it within seconds. A member that is started again joins as any other.
    ///
    /// After cancellation the member may be on the list or off it.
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

    /// Brings every replica of `key` up to date: one holder asks the origin, the others copy from
    /// it. If no node holds the key, the first owner fetches it. Returns what each node reported.
    ///
    /// Cancelling stops the waiting, not the updates.
    ///
    /// # Errors
    /// The key could not be fetched, or the node that fetches it from the origin failed.
    pub async fn update(&self, key: &Key) -> Result<Vec<UpdatedReplica>, RouteError> {
        let updated = update(&self.shared, key).await;
        // Who requests it from now on gets no response from before.
        self.shared.lookup.index.count_change(key);
        updated
    }

    /// Brings every replica of `key` to `wanted` at least, such as a commit that was pushed a moment ago. The
    /// origin is asked only if the copies lack it, and once for all who wait.
    ///
    /// # Errors
    /// The origin lacks it, too, or cannot be asked.
    pub async fn update_at_least(&self, key: &Key, wanted: &AtLeast) -> Result<Vec<UpdatedReplica>, RouteError> {
        let updated = update_at_least(&self.shared, key, wanted).await;
        self.shared.lookup.index.count_change(key);
        updated
    }

    /// The key of the repository that a forge names by these URLs or this path; see
    /// [`Provider::key_of_repository`]. `None` for an observer.
    ///
    /// [`Provider::key_of_repository`]: crate::provider::Provider::key_of_repository
    #[must_use]
    pub fn key_of_repository(&self, urls: &[&str], path: Option<&str>) -> Option<Key> {
        self.shared.context.provider.as_ref()?.key_of_repository(urls, path)
    }

    /// Keeps `key` on `replicas` nodes from now on (`None`: on as many as the settings require),
    /// even if no client requests it. For example, `Some(3)` keeps it on three nodes. A key with a
    /// `*` (any run of characters, slashes included) or a `?` (any single one) is a pattern: it
    /// applies to the keys that match it and that a client has requested.
    ///
    /// Returns when the intent is on the disk of this node and of all members that this node can
    /// reach now. The result names them. After cancellation the intent may be in force or not.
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
        spread::write(&self.shared.as_ref().into(), key.clone(), Intent::Pin { replicas }).await
    }

    /// Keeps `key` like any unpinned key from now on. Patterns that match it still apply. See
    /// [`Client::pin`].
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn unpin(&self, key: &Key) -> Result<IntentAck, IntentError> {
        spread::write(&self.shared.as_ref().into(), key.clone(), Intent::Unpin).await
    }

    /// Drops every copy of `key` and what nodes know about it, and unpins it. A member that is away
    /// drops its copy when it returns. If a client requests the key afterwards, a node fetches it
    /// again. See [`Client::pin`] for when this returns; copies are removed a moment later.
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn forget(&self, key: &Key) -> Result<IntentAck, IntentError> {
        if catalog::is_pattern(key) {
            return Err(IntentError::Pattern(key.clone()));
        }
        forget::key(&self.shared.as_ref().into(), key).await
    }

    /// [Forgets](Client::forget) every known or pinned key that matches `pattern`; see [`Client::pin`] for the syntax. Pinned
    /// patterns stay. [`IntentAck::keys`] is zero if nothing matches.
    ///
    /// # Errors
    /// See [`IntentError`]. Some keys may have been forgotten; repeating the call is safe.
    pub async fn forget_matching(&self, pattern: &Key) -> Result<IntentAck, IntentError> {
        forget::matching(&self.shared.as_ref().into(), pattern).await
    }

    /// Returns the known keys that match `pattern`, in order, without those that [belong](Client::children) to another key. See
    /// [`Client::pin`] for the syntax.
    pub async fn keys_matching(&self, pattern: &Key) -> Vec<Key> {
        let (parts, pattern) = (self.shared.as_ref().into(), KeyPattern::new(pattern));
        let matches = |key: &Key| pattern.matches(key) && self.shared.lookup.policy.parent_of(key).is_none();
        key_sets::find(&parts, Which::All, pattern.prefix(), usize::MAX, matches).await.unwrap_or_default()
    }

    /// Returns the known keys whose [parent](crate::provider::Provider::parent_of) is `key`, such as the LFS objects of a
    /// repository. An observer has no provider and finds none.
    pub async fn children(&self, key: &Key) -> Vec<Key> {
        key_sets::children(&self.shared.as_ref().into(), key).await.unwrap_or_default()
    }

    /// Returns whether a change of `key` at its origin calls for an [update](Client::update): the key is held, being fetched or
    /// pinned, or an owner has recently failed to fetch it and may still have that result cached.
    pub async fn is_in_demand(&self, key: &Key) -> bool {
        let lookup = &self.shared.lookup;
        if !lookup.live_holders(key).is_empty() || self.has_pin(key) {
            return true;
        }
        let (parts, owners) = (self.shared.as_ref().into(), lookup.live_owners(&lookup.view.snapshot(), key));
        let replies = futures::future::join_all(owners.iter().map(|owner| activity::at(&parts, owner, key))).await;
        replies.into_iter().flatten().any(|activity| activity.failed)
    }

    /// Takes over the settings of `config` that can change while this node runs, until it stops: `refresh`,
    /// `drop_deleted`, `upstreams` and `repair_bytes_per_second`. What waits for a limit follows the new one.
    ///
    /// # Errors
    /// A setting is out of its range; all stay as they are.
    pub fn change_settings(&self, config: &NodeConfig) -> Result<(), ConfigError> {
        config.check()?;
        self.shared.context.present.send_replace(Changeable::of(config));
        self.shared.routing.copy_rate.limit_to(config.repair_bytes_per_second);
        self.shared.ports.updater.limits_changed();
        Ok(())
    }

    /// Proves the membership of this node with other credentials from now on. Connections that are up go on, so the
    /// members may change theirs one after the other, as long as each accepts the certificates of all.
    ///
    /// # Errors
    /// They cannot be read, or are not for this node; it keeps the ones that it has.
    pub fn change_credentials(&self, credentials: &Credentials) -> Result<(), IdentityError> {
        let context = &self.shared.context;
        let identity = Identity::new(&context.name, context.config.cluster.as_deref(), credentials)?;
        self.shared.peers.net.replace_identity(identity);
        Ok(())
    }

    /// Takes `node` out of service: the node takes no more keys, hands over the keys that only it
    /// holds, for at most `patience` (`None`: as set for this node), and leaves. If it is the last
    /// live holder of a key, it does not leave unless `force` is set, and the result names the
    /// keys. The node continues to answer until it is stopped, and returns to service when it is
    /// started again.
    ///
    /// Cancelling leaves it draining.
    ///
    /// # Errors
    /// See [`DrainError`].
    pub async fn drain(&self, node: &NodeName, force: bool, patience: Option<Duration>) -> Result<Drained, DrainError> {
        let patience = patience.unwrap_or(self.shared.context.config.drain_timeout);
        if *node == self.shared.context.name {
            return Ok(drain(&self.shared, force, patience).await);
        }
        let unknown = || DrainError::NotAlive(node.clone());
        let state = self.shared.lookup.view.load().member(node).map(|member| member.state).ok_or_else(unknown)?;
        if state == MemberState::Left {
            return Ok(Drained { node: node.clone(), left: true, remaining: 0, keys: Vec::new() });
        }
        state.is_alive().then_some(()).ok_or_else(unknown)?;
        let patience_ms = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX);
        let failed = |reason: String| DrainError::Unreachable { node: node.clone(), reason };
        let asked = async {
            self.shared.peers.peer(node).await?.call(calls::Drain { force, patience_ms }, patience + SYNC_TIMEOUT).await
        };
        let calls::Drained { left, remaining, keys } = asked.await.map_err(|error| failed(error.to_string()))?;
        Ok(Drained { node: node.clone(), left, remaining, keys })
    }

    /// What would move if the members changed in this way, according to the ring alone: the
    /// forecast ignores full members and hot keys. Nothing is moved. Walks over all known keys, in
    /// parts, and asks holders for the sizes of some that would move, to estimate the bytes.
    ///
    /// # Errors
    /// The change removes a member that owns no keys, or the registry stops meanwhile.
    pub async fn forecast(&self, change: &Change) -> Result<Forecast, ForecastError> {
        let view = self.shared.lookup.view.snapshot();
        let on_ring = |name: &NodeName| view.ring().nodes().binary_search(name).is_ok();
        if let Some(stranger) = change.without.iter().find(|name| !on_ring(name)) {
            return Err(ForecastError::NoOwner(stranger.clone()));
        }
        let weight = |name: &NodeName| view.member(name).map_or(WEIGHT_SHARE, |member| member.weight);
        let members = view.ring().nodes().iter().map(|name| (name.clone(), weight(name)));
        let mut forecaster = Forecaster::new(view.ring().clone(), members, change);
        let mut pages = pin!(pages(&self.shared.ports.registry, None, self.shared.context.limits.page_keys));
        while let Some(page) = pages.next().await {
            let page = page.map_err(|_| ForecastError::Interrupted)?;
            page.keys.iter().for_each(|key| forecaster.add(key, self.shared.lookup.policy.replicas(key)));
        }
        let sizes = self.sizes(forecaster.sample().cloned().collect()).await;
        Ok(forecaster.finish(sizes))
    }

    /// How many bytes some of these keys take, each where it is held. Covers as many keys as time
    /// permits.
    async fn sizes(&self, keys: Vec<Key>) -> Vec<u64> {
        let sizes = futures::stream::iter(keys).map(|key| {
            let shared = self.shared.clone();
            async move { size(&shared, &key).await }
        });
        let in_time = sizes.buffer_unordered(SIZES_AT_ONCE).take_until(Box::pin(tokio::time::sleep(SIZES_TIMEOUT)));
        in_time.filter_map(std::future::ready).collect().await
    }

    /// Whether the catalog has a pin of exactly this key, which is not a pattern.
    pub(crate) fn has_pin(&self, key: &Key) -> bool {
        self.shared.lookup.policy.standing(key).pinned.is_some()
    }

    /// What happens at all nodes from now on, and what happened within the time `since` before now, an hour at most for
    /// other nodes: everything, or what is about keys that begin with `prefix`. Each event names the one that caused it.
    /// Events of one node come in order. The stream never ends; a reader that is thousands of events behind misses some,
    /// and is told so. `None` if this node has thousands of readers.
    #[must_use]
    pub fn events(&self, since: Duration, prefix: impl Into<String>) -> Option<BoxStream<'static, Heard>> {
        events::listen(&self.shared, Start::Since(since), prefix.into())
    }

    /// As [`events`](Self::events), from the event after `last` on. Events that other nodes had shortly before it may
    /// come again.
    pub(crate) fn events_after(&self, last: LastRead, prefix: String) -> Option<BoxStream<'static, Heard>> {
        events::listen(&self.shared, Start::After(last), prefix)
    }

    /// What the live members remember of `key`: when it came to which node, went, or failed, and why. Cancel safe.
    pub async fn history(&self, key: &Key) -> History {
        events::history(&self.shared, key).await
    }

    /// What happened to this node and its copies, oldest first, as far as it remembers.
    #[must_use]
    pub fn past_events(&self) -> Vec<Event> {
        self.shared.events.own(0, None, usize::MAX)
    }

    /// Remembers that an operator changed something, or wanted to.
    pub(crate) fn note_change(&self, what: String, by: String, refused: Option<String>) {
        self.shared.events.note(&What::Asked { what, by, refused });
    }

    /// The wall clock of this node, in milliseconds since 1970.
    #[cfg(feature = "gateway")]
    pub(crate) fn unix_ms(&self) -> u64 {
        self.shared.context.world.unix_ms()
    }

    /// Whether a live node has `key`, or fetches it already.
    #[cfg(feature = "gateway")]
    pub(crate) fn is_there_or_comes(&self, key: &Key) -> bool {
        self.shared.lookup.live_holders(key).into_iter().any(|(_, state)| state != HolderState::Failed)
    }

    /// The key whose readers may read `key`; see [`Provider::read_as`].
    ///
    /// [`Provider::read_as`]: crate::provider::Provider::read_as
    #[cfg(feature = "gateway")]
    pub(crate) fn read_as(&self, key: &Key) -> Key {
        self.shared.context.provider.as_ref().map_or_else(|| key.clone(), |provider| provider.acl_key(key))
    }

    /// Whether the origin gives `key` to a client with this credential; see [`Provider::admits`].
    ///
    /// [`Provider::admits`]: crate::provider::Provider::admits
    #[cfg(feature = "gateway")]
    pub(crate) async fn admits(
        &self,
        key: &Key,
        credential: Option<&http::HeaderValue>,
    ) -> Result<Admission, UpdateError> {
        match &self.shared.context.provider {
            Some(provider) => provider.authorize(key, credential).await,
            None => Err(UpdateError::Failed("an observer has no provider".to_owned())),
        }
    }

    /// All pinned keys and patterns, in order.
    pub async fn pins(&self) -> Vec<Pin> {
        self.shared.ports.catalog.pins().await.unwrap_or_default()
    }

    /// The key that the path of a request belongs to, according to the provider; without a
    /// provider, the path itself. Programs should pass keys that people type through this: with
    /// git, `/org/repo.git/` is the key `org/repo`.
    ///
    /// # Errors
    /// The path names no key.
    pub fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        self.transport().key_of(path)
    }

    /// A transport for requests about `key`.
    #[must_use]
    pub fn transport_for_key(&self, key: Key) -> KeyTransport {
        KeyTransport::new(self.shared.clone(), key)
    }

    /// A transport that takes the key from each request's path.
    #[must_use]
    pub fn transport(&self) -> PathTransport {
        PathTransport::new(self.shared.clone())
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("node", &self.shared.context.name).finish_non_exhaustive()
    }
}
