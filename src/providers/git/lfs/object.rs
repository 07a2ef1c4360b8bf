//! The local copies of LFS objects, stored beside the mirrors.
//!
//! ```text
//! KEY_DIR/object   the content
//! KEY_DIR/sums     the checksums of its pieces
//! ```

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{Request, Response, StatusCode};
use http_body_util::BodyDataStream;
use ring::digest::{Context, SHA256};

use super::{batch::Batches, origin::Server, pointer::Pointer};
use crate::{
    fs::FileReader,
    key::{Key, NodeName},
    provider::{
        AtLeast, Body, DataVersion, Description, PassThrough, ProviderError, ScrubThrottle, ServeError, UpdateContext,
        UpdateError, VERSION, empty,
    },
    providers::{
        git::{
            origin::client::{OriginClient, redact},
            resource::{Caller, Resource},
        },
        key_store::{KEY_FILE, KeyStore},
        origin::error::Access,
        parts::{
            ByteStream, Expected, Incoming, STREAM_AFTER, Written, are_valid, checked, passed_through, resumable,
            sums_of, write,
        },
        version_of,
        versions::write_version,
    },
};

const OBJECT: &str = "object";
const SUMS: &str = "sums";

/// The LFS objects of all repositories.
pub(in crate::providers::git) struct LfsObjects {
    origin: Arc<OriginClient>,
    store: Arc<KeyStore>,
    incoming: Incoming,
    pub(in crate::providers::git) batches: Batches,
}

/// One object, held or not.
pub(in crate::providers::git) struct LfsObject<'a> {
    lfs: &'a LfsObjects,
    key: &'a Key,
    repository: Key,
    pointer: Pointer,
}

impl LfsObjects {
    pub(in crate::providers::git) fn new(origin: Arc<OriginClient>, store: Arc<KeyStore>) -> Self {
        Self { batches: Batches::new(origin.clone()), origin, store, incoming: Incoming::default() }
    }

    /// Returns the object that `key` names, or `None` for a repository.
    pub(in crate::providers::git) fn object<'a>(&'a self, key: &'a Key) -> Option<LfsObject<'a>> {
        Pointer::of(key).map(|(repository, pointer)| LfsObject { lfs: self, key, repository, pointer })
    }
}

#[async_trait]
impl Resource for LfsObject<'_> {
    async fn fetch(&self, context: &UpdateContext) -> Result<bool, UpdateError> {
        if self.is_intact(context).await? {
            return Ok(false);
        }
        context.expect_bytes(self.pointer.size);
        let server = Server::new(&self.lfs.origin, &self.repository).await?;
        let access =
            Access { sent_credentials: server.remote.authorization.is_some(), holds_copy: context.is_damaged() };
        match self.download(&server, context).await.map_err(|error| access.resolve(error)) {
            Err(error) if server.remote.host_from_key => Err(redact(self.key, error)),
            result => result.map(|()| true),
        }
    }

    async fn copy_from(&self, peer: &NodeName, context: &UpdateContext) -> Result<bool, UpdateError> {
        if self.is_intact(context).await? {
            return Ok(false);
        }
        context.expect_bytes(self.pointer.size);
        let response = context.fetch(peer, self.key, Request::new(empty())).await.map_err(unavailable)?;
        if response.status() != StatusCode::OK {
            return Err(unavailable(format!("responded with {}", response.status())));
        }
        self.store(BodyDataStream::new(response.into_body()).map_err(unavailable).boxed(), context).await?;
        Ok(true)
    }

    async fn probe_origin(&self) -> Result<(), UpdateError> {
        let server = Server::new(&self.lfs.origin, &self.repository).await?;
        let links = server.batch(std::slice::from_ref(&self.pointer)).await?;
        links.into_iter().try_for_each(|link| link.map(drop)).map_err(|error| server.classify(&error))
    }

    async fn serve(&self, _caller: Caller, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        if request.extensions().get::<PassThrough>().is_some() {
            let bytes = Box::pin(self.read_uncached()).await.map_err(|error| ServeError::Failed(error.into()))?;
            return Ok(passed_through(self.pointer.head_of(&request.into_parts().0), Some(self.pointer.size), bytes));
        }
        let file = self.open().await?;
        let (mut response, range) = self.pointer.head_of(&request.into_parts().0);
        if let Some(range) = range.filter(|range| !range.is_empty()) {
            *response.body_mut() = checked(file, self.stored_sums().await?, range, |_, _| {}).await?;
        }
        let version = self.lfs.store.settled_version(self.key).await;
        response.headers_mut().extend(version.map(|version| (VERSION, AtLeast::Version(version).to_value())));
        Ok(response)
    }

    async fn serve_part(&self, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        Ok(self.lfs.incoming.respond(self.key, &request.into_parts().0).await?)
    }

    async fn version(&self) -> Result<Option<DataVersion>, ProviderError> {
        self.lfs.store.version(self.key, async { Ok(self.pointer.oid.as_str()) }).await
    }

    async fn verify(&self, throttle: &ScrubThrottle) -> Result<(), ServeError> {
        let file = self.open().await?;
        self.lfs.store.repair_name(self.key).await?;
        let stored = self.stored_sums().await?;
        match sums_of(file, &self.pointer.oid, throttle).await? {
            Some(sums) if sums == stored => Ok(()),
            _ => Err(ServeError::Failed("the LFS object does not match its checksums".into())),
        }
    }

    async fn describe(&self) -> Result<Description, ProviderError> {
        Ok(Description {
            version: Some(version_of(self.pointer.oid.as_bytes())),
            bytes: Some(self.pointer.size),
            updated_ms: self.lfs.store.touched_ms(self.key).await,
        })
    }
}

impl LfsObject<'_> {
    /// Returns whether an undamaged copy exists. Objects are immutable, so it needs no update.
    async fn is_intact(&self, context: &UpdateContext) -> std::io::Result<bool> {
        Ok(!context.is_damaged() && self.lfs.store.holds(self.key, KEY_FILE).await?)
    }

    async fn download(&self, server: &Server<'_>, context: &UpdateContext) -> Result<(), UpdateError> {
        let read = move |offset| self.read(server, offset, context).boxed();
        let bytes = resumable(self.pointer.oid.clone(), read(0).await?, read);
        self.store(bytes.inspect_ok(|bytes| context.note_progress(bytes.len() as u64)).boxed(), context).await
    }

    /// Streams the object from `offset`. A cached link that fails is replaced, because servers report expiry in many ways.
    async fn read<'s>(
        &'s self,
        server: &'s Server<'_>,
        offset: u64,
        context: &'s UpdateContext,
    ) -> Result<ByteStream<'s>, UpdateError> {
        if let Some(link) = self.lfs.batches.cached_link(&self.repository, &self.pointer) {
            match server.read(&link, offset).await {
                result @ (Ok(_) | Err(UpdateError::Later { .. })) => return result,
                Err(error) => tracing::debug!(key = %self.key, %error, "cached LFS link failed; requesting a new one"),
            }
        }
        let link = self.lfs.batches.new_link(&self.repository, &self.pointer, context).await?;
        server.read(&link.map_err(|error| server.classify(&error))?, offset).await
    }

    /// Streams the object without storing it. The stream fails at its end if the content is wrong.
    async fn read_uncached(&self) -> Result<ByteStream<'static>, UpdateError> {
        let server = Server::new(&self.lfs.origin, &self.repository).await?;
        let read = async {
            let link = server.batch(std::slice::from_ref(&self.pointer)).await?.pop().ok_or(UpdateError::NotFound)?;
            server.read(&link.map_err(|error| server.classify(&error))?, 0).await
        };
        let bytes =
            read.await.map_err(|error| if server.remote.host_from_key { redact(self.key, error) } else { error })?;
        let start = (bytes, Context::new(&SHA256), self.pointer.oid.clone());
        let verified = stream::try_unfold(start, |(mut bytes, mut hash, oid)| async move {
            if let Some(chunk) = bytes.try_next().await? {
                hash.update(&chunk);
                return Ok(Some((chunk, (bytes, hash, oid))));
            }
            if hex::encode(hash.finish()) != oid {
                return Err(unavailable("the download does not match its expected SHA-256"));
            }
            Ok(None)
        });
        Ok(verified.boxed())
    }

    /// Writes and verifies the content. Clients can read it as it arrives.
    async fn store(&self, bytes: ByteStream<'_>, context: &UpdateContext) -> Result<(), UpdateError> {
        let store = self.lfs.store.clone();
        let pointer = self.pointer.clone();
        let staging = store.staging()?;
        let incoming =
            self.lfs.incoming.begin(self.key, Some(pointer.size), move |request| Ok(Some(pointer.head_of(request))));
        let partial = staging.path().join("part");
        let complete = staging.path().join(OBJECT);
        let expected = Expected { size: Some(self.pointer.size), sha256: Some(&self.pointer.oid) };
        let name = |_: &str| complete.clone();
        let written = Box::pin(write(&store.durable, partial, name, bytes, expected, Some(&incoming)));
        let Written { sha256, sums, .. } = incoming.offer_after(STREAM_AFTER, context, written).await?;
        let version = context.version(sha256);
        let key = self.key.clone();
        let published = self.lfs.store.durable.run(move |durable| {
            durable.write_new(&staging.path().join(SUMS), sums.as_bytes())?;
            write_version(durable, staging.path(), version)?;
            store.publish(&key, staging)
        });
        published.await?;
        Ok(())
    }

    async fn stored_sums(&self) -> Result<String, ServeError> {
        let path = self.lfs.store.key_dir(self.key).join(SUMS);
        let bytes = self.lfs.store.durable.run(move |durable| durable.read(&path)).await?;
        let sums = String::from_utf8(bytes).ok().filter(|sums| are_valid(sums, self.pointer.size));
        sums.ok_or_else(|| ServeError::Failed("the checksums of the LFS object are damaged".into()))
    }

    async fn open(&self) -> Result<FileReader, ServeError> {
        let store = &self.lfs.store;
        if !store.holds(self.key, KEY_FILE).await? {
            return Err(ServeError::NotHeld);
        }
        let file = store.durable.open(store.key_dir(self.key).join(OBJECT)).await?;
        if file.length != self.pointer.size {
            return Err(ServeError::Failed("the LFS object has the wrong size".into()));
        }
        Ok(file)
    }
}

fn unavailable(reason: impl ToString) -> UpdateError {
    UpdateError::Unavailable(reason.to_string())
}
