//! Answers requests from the origin while there is no mirror: during its first clone, or because it fits on no node.
//!
//! | request | during the clone | without space |
//! | --- | --- | --- |
//! | capabilities | those of a mirror, which may serve the next step | those that the origin has too |
//! | references | a listing that started after the request arrived | the same |
//! | shallow or partial fetch | relayed, and shared through the pack cache | relayed |
//! | other fetch | waits | relayed |
//! | file, directory, archive | from a snapshot of its commit | the same |

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{future::BoxFuture, stream};
use http::{HeaderValue, Request, Response, header, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;
use sha2::{Digest, Sha256};

use super::pack_cache::CacheKey;
use crate::{
    key::Key,
    provider::{
        Body, BoxError, PassThrough, SECOND_OPINION, Scope, ServeError, UpdateError, body, empty, full,
        origin_gate::{Cost, OriginGate, OriginResult},
        tier::report_age,
    },
    providers::{
        git::{
            browse::Route,
            mirror::{
                inspect::LISTING_BYTES_MAX,
                pending::{FetchId, PendingClone},
            },
            origin::{lister::Lister, template::Remote},
            path::{self, GitRequest},
            protocol::{
                advertisement::MEDIA_TYPE,
                capabilities::{Capabilities, Protocol, advertisement},
                fetch::FetchRequest,
                ls_refs,
                object::{Format, ObjectId},
                packets::{Command, FLUSH, result},
                ref_filter::RefFilter,
                references::{HEAD, References, TAGS},
            },
            resource::Caller,
            setup::Git,
        },
        programs::Priority,
    },
    util::body::buffer_prefix,
};

/// The limit for a request that is passed through: a million wanted objects.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// A directory or an archive first waits this long, within which a small mirror is ready.
const SNAPSHOT_DELAY: Duration = Duration::from_secs(1);

/// `None` if only a mirror can respond.
type Relayed = Result<Option<Response<Body>>, UpdateError>;
type Gate = Option<Arc<dyn OriginGate>>;

/// One request.
struct Relay<'a> {
    git: &'a Git,
    key: &'a Key,
    remote: &'a Remote,
    /// `None` if there will be no mirror.
    clone: Option<&'a PendingClone>,
    head: &'a Parts,
}

impl Git {
    /// Serves a request for a mirror that is being cloned. Failures are left for the clone to report.
    pub(crate) async fn respond_early(
        &self,
        key: &Key,
        request: Request<Bytes>,
    ) -> Result<Option<Response<Body>>, ServeError> {
        let Some(clone) = self.mirrors.pending.get(key) else { return Ok(None) };
        let (head, sent) = request.into_parts();
        let relay = Relay { git: self, key, remote: &clone.remote, clone: Some(&clone), head: &head };
        let mut response = Box::pin(relay.respond(&sent)).await.unwrap_or_else(|error| {
            tracing::debug!(%key, %error, "cannot relay a request; it waits for the clone");
            None
        });
        if let Some(response) = &mut response {
            report_age(&head, response.headers_mut(), Duration::ZERO);
        }
        Ok(response)
    }

    /// Serves a request for a repository that no node has space for.
    pub(crate) async fn pass_through(&self, key: &Key, head: Parts, sent: Body) -> Result<Response<Body>, ServeError> {
        let sent = buffer_prefix(sent, REQUEST_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
        let sent = &sent.into_bytes().map_err(|_| ServeError::NotHeld)?;
        let head = &head;
        let mut response = if path::classify(&head.method, head.uri.path(), head.uri.query()) == GitRequest::Batch {
            self.lfs.batches.respond(key, Request::from_parts(head.clone(), full(sent.clone()))).await?
        } else {
            let relay = |remote: Remote| async move {
                let relay = Relay { git: self, key, remote: &remote, clone: None, head };
                if remote.scheme.is_http() { relay.respond(sent).await } else { Ok(None) }
            };
            self.origin
                .run(key, false, relay)
                .await
                .map_err(|error| ServeError::Failed(error.into()))?
                .ok_or(ServeError::NotHeld)?
        };
        response.headers_mut().remove(SECOND_OPINION);
        response.extensions_mut().insert(PassThrough);
        Ok(response)
    }

    /// Returns an empty repository for advertising capabilities, creating it on first use.
    async fn empty_repository(&self, format: Format) -> Result<PathBuf, UpdateError> {
        let path = self.mirrors.store.root().join(format!("blank-{}", format.name()));
        let make = async { self.mirrors.init(&path, format).await.map(|()| path.clone()) };
        self.empty_repositories[format as usize].get_or_try_init(|| make).await.cloned()
    }
}

impl Relay<'_> {
    async fn respond(&self, sent: &[u8]) -> Relayed {
        let head = self.head;
        if let Some(route) = self.git.browser.route(head) {
            let Some(route) = route.ok().filter(Route::reads_one_tree) else { return Ok(None) };
            return self.browse(route).await;
        }
        match path::classify(&head.method, head.uri.path(), head.uri.query()) {
            GitRequest::Advertisement if Protocol::of(head) == Protocol::V2 => self.handshake().await,
            GitRequest::Advertisement => self.advertise().await,
            // git probes the server before a long request.
            GitRequest::UploadPack if sent == FLUSH => Ok(Some(result(empty()))),
            GitRequest::UploadPack => match Command::read(head, sent).filter(|command| command.name == "ls-refs") {
                Some(command) => {
                    let listed = self.list(&ls_refs::scope(&command)).await?;
                    Ok(listed.map(|listed| result(streamed(ls_refs::response(listed, &command)))))
                }
                None => self.fetch(sent).await,
            },
            _ => Ok(None),
        }
    }

    async fn handshake(&self) -> Relayed {
        let origin = self.capabilities(Protocol::V2).await?;
        let Some(clone) = self.clone else {
            return match origin.filter(|origin| origin.protocol == Protocol::V2) {
                Some(origin) => Ok(Some(advertised(full(origin.handshake())))),
                None => self.advertise().await,
            };
        };
        let format = async {
            match origin {
                Some(origin) => Some(origin.format()),
                None => self.list_now(&Scope::from_iter([HEAD])).await.ok()?.format(),
            }
        };
        let Some(format) = *clone.format.get_or_init(|| format).await else { return Ok(None) };
        let repository = self.git.empty_repository(format).await?;
        let request = Request::from_parts(self.head.clone(), empty());
        self.git.backend.exchange(&repository, "/info/refs", request).await.map(Some).map_err(failed)
    }

    /// Lists all references in version 0.
    async fn advertise(&self) -> Relayed {
        let listed = match self.clone {
            _ if !self.remote.scheme.is_http() => None,
            None => self.discover().await?,
            Some(clone) => {
                let origin = || clone.capabilities[Protocol::V0 as usize].get().cloned();
                if origin().is_some_and(|origin| origin.is_none_or(|origin| origin.is_shallow)) {
                    return Ok(None);
                }
                self.list(&Scope::all()).await?.zip(origin().flatten())
            }
        };
        let Some((references, origin)) = listed.filter(|(_, origin)| !origin.is_shallow) else { return Ok(None) };
        Ok(Some(advertised(streamed(advertisement(references, &|name| self.clone.is_some() || origin.has(name))))))
    }

    async fn fetch(&self, sent: &[u8]) -> Relayed {
        let Some(clone) = self.clone else {
            let Some(fetch) = FetchRequest::read_within(self.head, sent, REQUEST_BYTES_MAX as u64) else {
                return Ok(None);
            };
            let Some(fetch) = self.permitted(fetch).await? else { return Ok(None) };
            return self.git.origin.relay(self.remote, fetch).await.map(Some);
        };
        // Without a sideband, an aborted pack looks like a complete one.
        let fetch = FetchRequest::read(self.head, sent).filter(|fetch| fetch.is_limited() && fetch.has_sideband());
        let Some(fetch) = fetch else { return Ok(None) };
        let id = Sha256::digest(fetch.encode()).into();
        self.once(id, Box::pin(self.share(clone, id, fetch))).await
    }

    /// Relays a fetch once for all clients.
    async fn share(&self, clone: &PendingClone, id: FetchId, fetch: FetchRequest) -> Relayed {
        let mirrors = &self.git.mirrors;
        let Some(fetch) = self.permitted(fetch).await?.filter(|fetch| clone.promise(id, &fetch.wants)) else {
            return Ok(None);
        };
        let cache_key = CacheKey::new(&mirrors.store.key_dir(self.key), Caller::Client, self.head, &fetch.encode())
            .with([&clone.number.to_be_bytes()[..]])
            .reading(fetch.scope(), &clone.served());
        let origin = self.git.origin.clone();
        let remote = self.remote.clone();
        let gate = self.gate();
        let produce = Box::pin(async move {
            pass(gate, Cost::Download, Box::pin(origin.relay(&remote, fetch))).await.map_err(ServeError::shortage)
        });
        let response = mirrors.pack_cache.share(cache_key, || Priority::Normal, None, produce).await.map_err(failed)?;
        // The mirror serves some objects that the origin refuses by id.
        Ok(Some(response).filter(|response| !response.headers().contains_key(SECOND_OPINION)))
    }

    async fn browse(&self, route: Route) -> Relayed {
        if !self.remote.scheme.is_http() {
            return Ok(None);
        }
        if self.clone.is_some() && !route.is_raw() {
            tokio::time::sleep(SNAPSHOT_DELAY).await;
        }
        self.once(Sha256::digest(self.head.uri.path()).into(), self.browse_snapshot(route)).await
    }

    async fn browse_snapshot(&self, route: Route) -> Relayed {
        let Git { mirrors, browser, .. } = self.git;
        let listed = if route.is_immutable() { Some(References::default()) } else { self.list(&route.scope()).await? };
        let Some(references) = listed else { return Ok(None) };
        let Some(commit) = route.tip_in(&references) else { return Ok(route.unknown_revision()) };
        let id = Sha256::digest(commit.to_string()).into();
        let is_permitted = references.ids().contains(&commit) || self.may_want(&[commit]).await?;
        if !is_permitted || !self.clone.is_none_or(|clone| clone.promise(id, &[commit])) {
            return Ok(None);
        }
        let fetch = self.gated(Cost::Download, mirrors.fetch_snapshot(self.remote, commit));
        let respond = async {
            let snapshot = mirrors.snapshots.get(self.key, commit, fetch).await?;
            browser
                .serve_snapshot(mirrors, self.key, (snapshot, references), route, self.head.clone())
                .await
                .map(Some)
                .map_err(failed)
        };
        self.once(id, respond).await
    }

    /// Runs `relay`, unless it has failed before. The node asks again and again for a waiting request.
    async fn once(&self, id: FetchId, relay: impl Future<Output = Relayed>) -> Relayed {
        if self.clone.is_some_and(|clone| clone.has_declined(id)) {
            return Ok(None);
        }
        let relayed = Box::pin(relay).await;
        if let (Some(clone), Ok(None) | Err(_)) = (self.clone, &relayed) {
            clone.decline(id);
        }
        relayed
    }

    /// Returns the request for the origin, unless that lacks a capability, or could send what a mirror would not have.
    async fn permitted(&self, fetch: FetchRequest) -> Result<Option<FetchRequest>, UpdateError> {
        let origin = self.capabilities(fetch.protocol).await?;
        let Some(mut fetch) = origin.and_then(|origin| fetch.for_origin(&origin)) else { return Ok(None) };
        if self.git.mirrors.ref_filter.load().excludes_some(TAGS) {
            fetch.remove("include-tag");
        }
        let is_permitted = (!self.is_restricted() || fetch.stays_within_wants()) && self.may_want(&fetch.wants).await?;
        Ok(is_permitted.then_some(fetch))
    }

    fn is_restricted(&self) -> bool {
        self.git.mirrors.ref_filter.load().is_configured() || !self.git.mirrors.fetches_by_id()
    }

    /// Returns whether any object may be relayed, or all `wants` are tips of the filtered listing.
    async fn may_want(&self, wants: &[ObjectId]) -> Result<bool, UpdateError> {
        let are_tips = |listings: &[References]| {
            let tips = BTreeSet::from_iter(listings.iter().flat_map(References::ids));
            wants.iter().all(|id| tips.contains(id))
        };
        if !self.is_restricted() || self.clone.is_some_and(|clone| are_tips(&clone.served())) {
            return Ok(true);
        }
        Ok(are_tips(&[self.list_now(&Scope::all()).await?]))
    }

    async fn capabilities(&self, protocol: Protocol) -> Result<Option<Capabilities>, UpdateError> {
        if !self.remote.scheme.is_http() {
            return Ok(None);
        }
        let ask = Box::pin(self.gated(Cost::Check, self.git.origin.capabilities(self.remote, protocol)));
        let Some(clone) = self.clone else { return ask.await };
        let ask = async {
            let asked = ask.await;
            if asked.is_err() {
                // A listing would fail too.
                let _ = clone.format.set(None);
            }
            asked.ok().flatten()
        };
        Ok(clone.capabilities[protocol as usize].get_or_init(|| ask).await.clone())
    }

    /// Returns a listing for the client, which the mirror then has to catch up with.
    async fn list(&self, scope: &Scope) -> Result<Option<References>, UpdateError> {
        let Some(clone) = self.clone else { return self.list_now(scope).await.map(Some) };
        let list = async {
            let listed = self.list_now(scope).await;
            let listed =
                listed.inspect_err(|error| tracing::debug!(key = %self.key, %error, "no early listing")).ok()?;
            // Only the clone learns the target of an unborn HEAD.
            (listed.head.is_some() && (scope.is_all() || listed.records().len() < LISTING_BYTES_MAX)).then_some(listed)
        };
        Ok(clone.advertise(scope, list).await)
    }

    async fn list_now(&self, scope: &Scope) -> Result<References, UpdateError> {
        if scope.is_all()
            && self.remote.scheme.is_http()
            && let Some((references, _)) = self.discover().await?
        {
            return Ok(references);
        }
        let filter = self.git.mirrors.ref_filter.load_full();
        self.gated(Cost::Check, self.lister(scope, &filter).list()).await
    }

    /// Reads the advertisement of version 0, and keeps its capabilities.
    async fn discover(&self) -> Result<Option<(References, Capabilities)>, UpdateError> {
        let filter = self.git.mirrors.ref_filter.load_full();
        let listed = self.gated(Cost::Check, self.lister(&Scope::all(), &filter).with_capabilities()).await?;
        if let Some(clone) = self.clone {
            let _ = clone.capabilities[Protocol::V0 as usize].set(listed.as_ref().map(|(_, origin)| origin.clone()));
        }
        Ok(listed)
    }

    fn lister<'a>(&'a self, scope: &'a Scope, filter: &'a RefFilter) -> Lister<'a> {
        let format = self.clone.and_then(|clone| *clone.format.get()?).unwrap_or(Format::Sha1);
        Lister { origin: &self.git.origin, remote: self.remote, filter, scope, format, on_name: &|_| {} }
    }

    /// The node has already admitted a request that it passes through, so that has no gate.
    fn gate(&self) -> Gate {
        self.head.extensions.get().cloned()
    }

    async fn gated<T: Send>(
        &self,
        cost: Cost,
        call: impl Future<Output = Result<T, UpdateError>> + Send,
    ) -> Result<T, UpdateError> {
        let mut output = None;
        let call = async {
            output = Some(call.await?);
            Ok(Response::new(empty()))
        };
        pass(self.gate(), cost, Box::pin(call)).await?;
        Ok(output.expect("the gate returns the result of the call"))
    }
}

async fn pass(gate: Gate, cost: Cost, call: BoxFuture<'_, OriginResult>) -> OriginResult {
    match gate {
        Some(gate) => gate.pass(cost, call).await,
        None => call.await,
    }
}

fn advertised(content: Body) -> Response<Body> {
    let mut response = result(content);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}

fn streamed(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Body {
    body(StreamBody::new(stream::iter(chunks.map(|chunk| Ok::<_, BoxError>(Frame::data(chunk))))))
}

fn failed(error: impl ToString) -> UpdateError {
    UpdateError::Failed(error.to_string())
}
