//! The copy of an object on this machine, in a slot of its own beside the mirrors.
//!
//! ```text
//! SLOT/object   the content
//! SLOT/sums     the checksums of its pieces
//! ```

use futures::TryStreamExt;
use http::{Request, Response, StatusCode, request::Parts};
use http_body_util::BodyDataStream;

use super::pointer::Pointer;
use crate::{
    durable::FileReader,
    key::{Key, NodeName},
    provider::{AtLeast, Body, Description, ScrubThrottle, ServeError, UpdateContext, UpdateError, VERSION, empty},
    providers::{
        git::{origin::client::redact, setup::Git},
        key_store::KEY_FILE,
        parts::{Arriving, Expected, Written, are_valid, checked, sums_of, write},
        version_of,
        versions::write_version,
    },
};

const OBJECT: &str = "object";
const SUMS: &str = "sums";

impl Git {
    /// Fetches an object from the origin.
    ///
    /// # Errors
    /// The origin does not have it, or gives something else.
    pub(in crate::providers::git) async fn fetch_object(
        &self,
        key: &Key,
        repository: &Key,
        object: &Pointer,
        context: &UpdateContext,
    ) -> Result<(), UpdateError> {
        context.expect_bytes(object.size);
        let server = self.lfs_server(repository).await?;
        let fetched = async {
            let bytes = server.read(object).await?.inspect_ok(|bytes| context.note_progress(bytes.len() as u64));
            self.keep_object(key, object, Box::pin(bytes), context).await
        };
        fetched.await.map_err(|error| if server.remote.host_from_key { redact(key, error) } else { error })
    }

    /// Copies an object from another node.
    ///
    /// # Errors
    /// The node does not give it, or the disk fails.
    pub(in crate::providers::git) async fn copy_object(
        &self,
        peer: &NodeName,
        key: &Key,
        object: &Pointer,
        context: &UpdateContext,
    ) -> Result<(), UpdateError> {
        context.expect_bytes(object.size);
        let broken = |error: String| UpdateError::Unavailable(error);
        let request = Request::new(empty());
        let response = context.fetch(peer, key, request).await.map_err(|error| broken(error.to_string()))?;
        if response.status() != StatusCode::OK {
            return Err(broken(format!("it answered {}", response.status())));
        }
        let bytes = BodyDataStream::new(response.into_body()).map_err(|error| broken(error.to_string()));
        self.keep_object(key, object, Box::pin(bytes), context).await
    }

    /// Writes the content of `object`, which clients can read meanwhile.
    async fn keep_object(
        &self,
        key: &Key,
        object: &Pointer,
        bytes: Arriving<'_>,
        context: &UpdateContext,
    ) -> Result<(), UpdateError> {
        let shelf = &self.mirrors.store;
        let (scratch, known) = (shelf.scratch()?, object.clone());
        let incoming = self.lfs_incoming.begin(key, move |request| Ok(known.head_of(request)));
        let (part, whole) = (scratch.path().join("part"), scratch.path().join(OBJECT));
        let expected = Expected { size: Some(object.size), sha256: Some(&object.oid) };
        let name = |_: &str| whole.clone();
        let Written { sha256, size, sums } =
            write(&shelf.durable, part, name, bytes, expected, Some(&incoming)).await?;
        let (version, store, key) = (context.version(sha256), shelf.clone(), key.clone());
        let published = shelf.durable.run(move |durable| {
            durable.write_new(&scratch.path().join(SUMS), sums.as_bytes())?;
            write_version(durable, scratch.path(), version)?;
            store.publish(&key, scratch)
        });
        published.await?;
        incoming.end(size);
        Ok(())
    }

    /// Answers a request for an object or a part of it.
    ///
    /// # Errors
    /// It is not here, or damaged.
    pub(in crate::providers::git) async fn serve_object(
        &self,
        key: &Key,
        object: &Pointer,
        request: &Parts,
    ) -> Result<Response<Body>, ServeError> {
        let file = self.open_object(key, object).await?;
        let (mut response, range) = object.head_of(request);
        if let Some(range) = range.filter(|range| !range.is_empty()) {
            let sums = self.sums_written(key, object).await?;
            *response.body_mut() = checked(file, sums, range, |_, _| {}).await?;
        }
        let version = self.mirrors.store.settled_version(key).await;
        response.headers_mut().extend(version.map(|version| (VERSION, AtLeast::Version(version).to_value())));
        Ok(response)
    }

    /// Compares the copy with what was written.
    ///
    /// # Errors
    /// It is not here, or damaged.
    pub(in crate::providers::git) async fn verify_object(
        &self,
        key: &Key,
        object: &Pointer,
        reading: &ScrubThrottle,
    ) -> Result<(), ServeError> {
        let file = self.open_object(key, object).await?;
        self.mirrors.store.mend_name(key).await?;
        let written = self.sums_written(key, object).await?;
        match sums_of(file, &object.oid, reading).await? {
            Some(sums) if sums == written => Ok(()),
            _ => Err(ServeError::Failed("it differs from what was written".into())),
        }
    }

    /// The checksums of the pieces of an object.
    async fn sums_written(&self, key: &Key, object: &Pointer) -> Result<String, ServeError> {
        let path = self.mirrors.store.slot(key).join(SUMS);
        let read = self.mirrors.store.durable.run(move |durable| durable.read(&path)).await?;
        let sums = String::from_utf8(read).ok().filter(|sums| are_valid(sums, object.size));
        sums.ok_or_else(|| ServeError::Failed("its checksums are damaged".into()))
    }

    async fn open_object(&self, key: &Key, object: &Pointer) -> Result<FileReader, ServeError> {
        let shelf = &self.mirrors.store;
        if !shelf.holds(key, KEY_FILE).await? {
            return Err(ServeError::NotHeld);
        }
        let file = shelf.durable.open(shelf.slot(key).join(OBJECT)).await?;
        if file.length != object.size {
            return Err(ServeError::Failed("it has the wrong size".into()));
        }
        Ok(file)
    }

    /// What this machine has of an object.
    pub(in crate::providers::git) async fn describe_object(&self, key: &Key, object: &Pointer) -> Description {
        let updated_ms = self.mirrors.store.touched_ms(key).await;
        Description { version: Some(version_of(object.oid.as_bytes())), bytes: Some(object.size), updated_ms }
    }
}
