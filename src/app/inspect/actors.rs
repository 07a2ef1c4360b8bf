//! Lists and inspects the actors of one type, of either kind, by the type's name.

use std::{collections::BTreeSet, fmt};

use futures::future::{BoxFuture, join_all};

use super::{
    actor_info::{ActorInfo, StoredState},
    ids,
    survey::TIMEOUT,
};
use crate::{
    app::{
        common::calls::{self, Address, Call, WhenFull},
        durable_actors::{
            ActorId, Cursor, Durable, DurableActors, DurableHandle, InspectError, MessageId, Page, PendingMessage,
        },
        key_actors::{Describe, Description, KEYS_LISTED, KeyActor, KeyActorHandle, ListKeys},
    },
    client::Client,
    core::{
        app::{Group, Participant, reach::Unreachable},
        membership::ServiceId,
    },
    encoding::json,
    key::Key,
};

/// The actors of one type, for tools that know only its name. Cheap to clone. None of its calls starts an actor.
///
/// The id of a durable actor is given as JSON. Text that is no JSON stands for a string, and so does other text without quotes if only
/// that actor exists. Its fields may have any order.
/// The id of a key actor is its key, or the text that [`Key::escape`] has made the key of.
#[derive(Debug, Clone)]
pub struct Actors {
    client: Client,
    name: String,
}

/// The replies of a type's hosts.
type Replies<R> = Vec<(Participant, Result<R, String>)>;

/// # Inspecting actors by the name of their type
impl Client {
    /// Returns a handle to the actors of the type with this name.
    #[must_use]
    pub fn actors(&self, name: impl Into<String>) -> Actors {
        Actors { client: self.clone(), name: name.into() }
    }
}

impl<D: Durable> DurableHandle<D> {
    /// Returns where the actor runs, its stored state, and its pending messages and timers. This does not start it.
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn inspect(&self) -> Result<ActorInfo, InspectError> {
        let actors = self.client.actors(D::NAME);
        let key = self.key.as_ref().map_err(|reason| actors.durable().invalid(reason))?;
        actors.inspect_key(key, None).await
    }
}

impl<A: KeyActor> KeyActorHandle<A> {
    /// Returns whether and where the actor runs, and its queue. This does not start it.
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn inspect(&self) -> Result<ActorInfo, InspectError> {
        self.client.actors(A::NAME).inspect_key(self.key(), Some(A::VERSION)).await
    }
}

impl Actors {
    /// Lists up to 1,000 ids: of durable actors with a stored state, or of running key actors. Start with `None`, and continue with
    /// [`Page::next`]. A key actor that moves during the listing may be missed.
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn ids(&self, after: Option<Cursor>) -> Result<Page<ActorId>, InspectError> {
        if self.is_durable().await? {
            return self.durable().ids(after).await;
        }
        let mut keys = BTreeSet::new();
        for (host, reply) in self.ask_all(&any_key(), &ListKeys { after: after.map(|cursor| cursor.id) }).await? {
            keys.extend(reply.map_err(|reason| self.error(format!("{}: {reason}", host.node)))?);
        }
        let next = keys.iter().nth(KEYS_LISTED - 1).map(|last| Cursor::at(last.to_string()));
        Ok(Page { items: keys.iter().take(KEYS_LISTED).map(ActorId::of).collect(), next })
    }

    /// Returns where an actor runs. For a durable one, it also returns its stored state, and its pending messages and timers.
    ///
    /// # Errors
    /// See [`InspectError`]. An id that no actor has is no error; see [`ActorInfo::exists`].
    pub async fn inspect(&self, id: &str) -> Result<ActorInfo, InspectError> {
        let keys = self.keys_of(id, self.is_durable().await?).await?;
        let first = self.inspect_key(&keys[0], None).await?;
        for key in keys[1..].iter().filter(|_| !first.exists()) {
            let other = self.inspect_key(key, None).await?;
            if other.exists() {
                return Ok(other);
            }
        }
        Ok(first)
    }

    /// Lists up to 100 messages and timers that wait for the actor `id`, or for any actor of the type.
    ///
    /// # Errors
    /// See [`InspectError`]. Only a durable type has messages.
    pub async fn pending(&self, id: Option<&str>, after: Option<Cursor>) -> Result<Page<PendingMessage>, InspectError> {
        self.require_durable().await?;
        let Some(id) = id else { return self.durable().pending(after).await };
        let mut keys = self.keys_of(id, true).await?;
        if let Some(cursor) = &after {
            keys.sort_by_key(|key| key.unescape() != cursor.id);
            return self.durable().pending_at(&keys[0], after).await;
        }
        let mut page = Page::empty();
        for key in &keys {
            if page.items.is_empty() {
                page = self.durable().pending_at(key, None).await?;
            }
        }
        Ok(page)
    }

    /// Deletes a message or a timer that waits for the actor `id`, so that it never takes effect. Returns false if there is none.
    ///
    /// # Errors
    /// See [`InspectError`]. It may have been deleted all the same.
    pub async fn discard(&self, id: &str, message: MessageId) -> Result<bool, InspectError> {
        self.require_durable().await?;
        for key in self.keys_of(id, true).await? {
            if self.durable().discard_at(key, message).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes all messages and timers that wait for the actor `id`, and returns their number. Those that arrive meanwhile may stay.
    ///
    /// # Errors
    /// See [`InspectError`]. Some may have been deleted; repeat the call for the others.
    pub async fn discard_all(&self, id: &str) -> Result<u64, InspectError> {
        // The text may stand for several ids. This takes the one that a listing shows.
        let Some(first) = self.pending(Some(id), None).await?.items.pop() else { return Ok(0) };
        let key = Key::escape(first.to.to_string()).map_err(|error| self.durable().invalid(error))?;
        self.durable().discard_all_at(&key).await
    }

    /// Lists the types that the live members have.
    pub(crate) fn known_types(&self) -> BTreeSet<String> {
        let view = self.client.view();
        let services = view.alive().flat_map(|member| member.services());
        services.filter_map(|(name, _)| Some(name.strip_prefix("actor/")?.to_owned())).collect()
    }

    /// Inspects the actor of `key`. A key actor that is not running is placed as a caller of `version` would, or of the highest one.
    pub(crate) fn inspect_key<'a>(
        &'a self,
        key: &'a Key,
        version: Option<u16>,
    ) -> BoxFuture<'a, Result<ActorInfo, InspectError>> {
        Box::pin(async move {
            let replies = self.ask_all(key, &Describe).await?;
            let is_durable = self.kind_of(&replies)?;
            let highest = replies.iter().map(|(host, _)| host.version).max();
            let next_host = self.group(version.or(highest).unwrap_or(1)).hosts(key).next().cloned();
            let described = replies.iter().filter_map(|(host, reply)| Some((&host.node, reply.as_ref().ok()?)));
            // A durable actor may stay in the memory of a former host for a moment.
            let running = described.clone().find(|(_, description)| description.is_in_memory && !is_durable);
            let node = running.map(|(node, _)| node.clone()).or(next_host);
            let found = running.or_else(|| described.clone().find(|(host, _)| Some(*host) == node.as_ref()));
            let load = found.map(|(_, description)| description.load).unwrap_or_default();
            let mut info = ActorInfo {
                id: ActorId::of(key),
                is_durable,
                node,
                is_in_memory: found.map(|(_, description)| description.is_in_memory),
                queued: load.queued,
                busy_for: load.busy_for,
                state: None,
                pending: Page::empty(),
            };
            if is_durable {
                self.add_stored(key, &mut info).await?;
            }
            Ok(info)
        })
    }

    async fn add_stored(&self, key: &Key, info: &mut ActorInfo) -> Result<(), InspectError> {
        let stored = self.durable().read_state(key.clone()).await?;
        if let Some((type_version, encoded)) = stored.state {
            let json =
                json::of(&encoded).map_err(|error| self.error(format!("the state cannot be decoded: {error}")))?;
            info.state = Some(StoredState { version: stored.version, type_version, json });
        }
        if stored.has_messages {
            info.pending = self.durable().pending_at(key, None).await?;
        }
        Ok(())
    }

    /// Returns the keys that `id` may stand for; at least one.
    async fn keys_of(&self, id: &str, is_durable: bool) -> Result<Vec<Key>, InspectError> {
        let mut texts = if is_durable { ids::candidates(id) } else { ids::key_candidates(id) };
        if is_durable {
            texts.extend(self.reordered(id).await);
        } else {
            // The key of an actor with methods is the JSON of its id.
            texts.extend(ids::candidates(id).into_iter().filter(|json| json != id));
        }
        let first = Key::escape(&texts[0])
            .map_err(|error| self.durable().invalid(format!("the id cannot be used: {error}")))?;
        Ok([first].into_iter().chain(texts[1..].iter().filter_map(|text| Key::escape(text).ok())).collect())
    }

    /// Returns `id` with its fields in the type's order, if it has any. An id need not be `Deserialize`, so only stored ones show that order.
    async fn reordered(&self, id: &str) -> Option<String> {
        let value = serde_json::from_str(id).ok().filter(|_| id.contains('{'))?;
        let stored = self.durable().ids(None).await.ok()?;
        stored.items.iter().find_map(|model| ids::ordered_like(&value, &model.to_string()))
    }

    async fn require_durable(&self) -> Result<(), InspectError> {
        if self.is_durable().await? {
            Ok(())
        } else {
            Err(self.durable().invalid("it is not durable, so it has no messages"))
        }
    }

    async fn is_durable(&self) -> Result<bool, InspectError> {
        let view = self.client.view();
        if view.alive().any(|member| member.stores().any(|(name, _)| name == self.name)) {
            return Ok(true);
        }
        self.kind_of(&self.ask_all(&any_key(), &Describe).await?)
    }

    /// Returns whether the type is durable, or why no host has said so.
    fn kind_of(&self, replies: &Replies<Description>) -> Result<bool, InspectError> {
        let mut failures = Vec::new();
        for (host, reply) in replies {
            match reply {
                Ok(description) => return Ok(description.is_durable),
                Err(reason) => failures.push(format!("{}: {reason}", host.node)),
            }
        }
        Err(self.error(failures.join("; ")))
    }

    /// Sends `call` to all versions of the type on all live members.
    fn ask_all<'a, C: Call>(
        &'a self,
        key: &'a Key,
        call: &'a C,
    ) -> BoxFuture<'a, Result<Replies<C::Reply>, InspectError>> {
        Box::pin(async move {
            let hosts = self.group(1).participants;
            if hosts.is_empty() {
                return Err(self.error(Unreachable::NoHost));
            }
            let replies = join_all(hosts.iter().map(|host| self.ask(host, key, call))).await;
            Ok(hosts.into_iter().zip(replies).collect())
        })
    }

    async fn ask<C: Call>(&self, host: &Participant, key: &Key, call: &C) -> Result<C::Reply, String> {
        let to = Address { node: &host.node, service: &self.service(), version: host.version };
        calls::send(self.client.shared(), to, key, call, TIMEOUT, WhenFull::Wait)
            .await
            .map_err(|error| error.to_string())
    }

    fn group(&self, version: u16) -> Group {
        Group::new(self.client.view(), &ServiceId { name: self.service(), version })
    }

    fn service(&self) -> String {
        format!("actor/{}", self.name)
    }

    pub(crate) fn durable(&self) -> DurableActors {
        DurableActors::named(self.client.clone(), self.name.clone())
    }

    fn error(&self, reason: impl fmt::Display) -> InspectError {
        self.durable().error(reason)
    }
}

fn any_key() -> Key {
    Key::new("all").expect("it is a valid key")
}
