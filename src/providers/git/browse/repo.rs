//! One request's access to a mirror: its objects, git commands, and shared responses.

use std::{future::ready, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, Stream, TryStreamExt, stream};
use headers::{ContentLength, HeaderMapExt};
use http::{Response, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::io::BufReader;

use super::{
    command::{CHUNK_BYTES, Command, Job, Runner},
    error::{BrowseError, Result},
    response::{link, text},
};
use crate::{
    key::Key,
    provider::{Body, CLIENT, body, full, heartbeat::Heartbeat},
    providers::{
        git::{
            mirror::{objects::Objects, store::Mirrors},
            process::{cat_file::OBJECT_BYTES_MAX, tools::Output},
            protocol::object::{Entries, Entry, Kind, ObjectId, ObjectInfo, headers},
            serve::pack_cache::{CacheKey, PackCache, Reader},
        },
        programs::Requester,
    },
};

/// The longest chain of tags that is followed.
const TAG_DEPTH_MAX: usize = 16;
/// A larger page is spooled to disk, so that a slow client holds no memory.
const IN_MEMORY_PAGE_BYTES_MAX: usize = 1 << 20;

/// A mirror and a request. It borrows nothing, because a shared response can outlive the request that started it.
pub(crate) struct Repo {
    pub(super) key: Key,
    pub(super) request: Parts,
    requester: Requester,
    objects: Arc<Objects>,
    cache: PackCache,
    runner: Arc<Runner>,
}

/// A resolved `REV/PATH`.
pub(super) struct Location {
    pub(super) commit: ObjectId,
    /// The full name of the reference, if `REV` is one.
    pub(super) reference: Option<Vec<u8>>,
    /// Empty for the root.
    pub(super) path: Vec<u8>,
}

impl Repo {
    pub(super) fn new(mirrors: &Mirrors, runner: Arc<Runner>, key: Key, key_dir: PathBuf, request: Parts) -> Self {
        let requester = Requester { client: request.headers.get(CLIENT).cloned(), key_dir };
        Self { key, request, requester, objects: mirrors.objects.clone(), cache: mirrors.pack_cache.clone(), runner }
    }

    /// Returns the commit with this abbreviated id.
    pub(super) async fn expand(&self, digits: &[u8]) -> Result<Option<ObjectId>> {
        Ok(self.objects.expand(&self.requester.key_dir, digits).await?)
    }

    /// Follows tags from `id` to a commit.
    pub(super) async fn peel(&self, mut id: ObjectId) -> Result<ObjectId> {
        for _ in 0..TAG_DEPTH_MAX {
            match self.objects.infos(&self.requester.key_dir, &[id]).await?[0]
                .ok_or(BrowseError::MissingCommit(id))?
                .kind
            {
                Kind::Commit => return Ok(id),
                Kind::Tag => id = self.linked(id, "object").await?,
                Kind::Blob | Kind::Tree => break,
            }
        }
        Err(BrowseError::NoRevision(format!("{id} is not a commit")))
    }

    /// Finds `path` in a commit, without following symbolic links or entering submodules.
    pub(super) async fn entry(&self, commit: ObjectId, path: &[u8]) -> Result<Entry> {
        let mut entry = Entry::root(self.linked(commit, "tree").await?);
        for name in path.split(|byte| *byte == b'/') {
            let child = match entry.kind {
                _ if name.is_empty() => continue,
                Kind::Tree => self.entries(entry.id).await?.find(|child| child.name == name),
                _ => None,
            };
            entry = child.ok_or_else(|| BrowseError::NoPath(format!("commit {commit} has no `{}`", text(path))))?;
        }
        Ok(entry)
    }

    /// Finds a file or a symbolic link.
    pub(super) async fn file(&self, at: &Location) -> Result<ObjectInfo> {
        let entry = self.entry(at.commit, &at.path).await?;
        let what = match entry.kind {
            Kind::Blob => return Ok(self.infos(&[entry.id]).await?[0]),
            Kind::Tree => "directory",
            Kind::Commit | Kind::Tag => "submodule",
        };
        Err(BrowseError::NoPath(format!("`/{}` is a {what}, not a file; use the tree route", text(&at.path))))
    }

    pub(super) async fn entries(&self, tree: ObjectId) -> Result<Entries> {
        Ok(Entries::new(tree, self.content(tree).await?))
    }

    /// Returns the types and sizes of objects that the mirror must have.
    pub(super) async fn infos(&self, ids: &[ObjectId]) -> Result<Vec<ObjectInfo>> {
        let infos = self.objects.infos(&self.requester.key_dir, ids).await?;
        self.beat();
        infos.into_iter().zip(ids).map(|(info, id)| info.ok_or_else(|| unreadable(*id))).collect()
    }

    /// Reads an object that the mirror must have.
    pub(super) async fn content(&self, id: ObjectId) -> Result<Bytes> {
        check_size(&self.infos(&[id]).await?[0])?;
        self.objects.content(&self.requester.key_dir, id).await?.ok_or_else(|| unreadable(id))
    }

    /// Reads the first of `ids`, and the following ones unless they are large.
    pub(super) async fn some_contents(&self, ids: &[ObjectId]) -> Result<Vec<Bytes>> {
        let objects = self.objects.read_some(&self.requester.key_dir, ids).await?;
        self.beat();
        let mut contents = Vec::with_capacity(objects.len());
        for (object, id) in objects.into_iter().zip(ids) {
            let object = object.ok_or_else(|| unreadable(*id))?;
            check_size(&object.info)?;
            contents.push(object.content.ok_or_else(|| unreadable(*id))?);
        }
        Ok(contents)
    }

    /// Returns the id in a header of a commit or a tag.
    async fn linked(&self, id: ObjectId, header: &str) -> Result<ObjectId> {
        headers(&self.content(id).await?, header).next().and_then(ObjectId::parse).ok_or_else(|| unreadable(id))
    }

    pub(super) async fn start(&self, command: Command) -> Result<(Job, BufReader<Output>)> {
        self.runner.start(&self.requester, self.heartbeat(), command).await
    }

    pub(super) async fn output(&self, command: Command) -> Result<Bytes> {
        self.runner.output(&self.requester, self.heartbeat(), command).await
    }

    fn beat(&self) {
        if let Some(heartbeat) = self.heartbeat() {
            heartbeat.beat();
        }
    }

    fn heartbeat(&self) -> Option<&Heartbeat> {
        self.request.extensions.get()
    }

    /// Returns the URL of another page. `route` names commits by id, so that a push cannot shift the pages.
    pub(super) fn link(&self, route: &str, changed: &[(&str, String)]) -> String {
        link(&self.key, &self.request, route, changed)
    }

    /// Reads the response that `name` identifies from the pack cache, which runs `produce` on a miss.
    pub(super) fn share(
        &self,
        name: &str,
        produce: impl Future<Output = Result<Response<Body>>> + Send + 'static,
    ) -> Reader {
        let priority = || self.runner.queue.priority_of(self.requester.client.as_ref());
        let produce = produce.map(|result| result.or_else(BrowseError::into_response)).boxed();
        self.cache.reader(
            CacheKey::immutable(&self.requester.key_dir, name),
            priority,
            self.heartbeat().cloned(),
            produce,
        )
    }

    /// Like [`Self::share`], but starts nothing.
    pub(super) fn shared(&self, name: &str) -> Option<Reader> {
        let priority = || self.runner.queue.priority_of(self.requester.client.as_ref());
        self.cache.existing(&CacheKey::immutable(&self.requester.key_dir, name), priority, self.heartbeat())
    }

    /// Sends a page of `route`.
    pub(super) async fn send_page(&self, route: &str, page: Response<Bytes>) -> Result<Response<Body>> {
        if page.body().len() <= IN_MEMORY_PAGE_BYTES_MAX {
            return Ok(sized(page).map(full));
        }
        // The name includes the length, because a page that has timed out is shorter than the same page on a later request.
        let name = format!("{} {}", self.link(route, &[]), page.body().len());
        Ok(self.share(&name, ready(Ok(chunked(page)))).response().await?)
    }

    /// Shares the response to `route` with this request's query. A large one waits for slow clients on disk.
    pub(super) async fn share_page(
        &self,
        route: &str,
        produce: impl Future<Output = Result<Response<Bytes>>> + Send + 'static,
    ) -> Result<Response<Body>> {
        Ok(self.share(&self.link(route, &[]), produce.map(|result| result.map(chunked))).response().await?)
    }
}

/// Turns a stream into a response body.
pub(super) fn streamed(chunks: impl Stream<Item = Result<Bytes>> + Send + 'static) -> Body {
    body(StreamBody::new(chunks.map_ok(Frame::data)))
}

fn sized(mut response: Response<Bytes>) -> Response<Bytes> {
    let length = ContentLength(response.body().len() as u64);
    response.headers_mut().typed_insert(length);
    response
}

fn chunked(response: Response<Bytes>) -> Response<Body> {
    let (head, content) = sized(response).into_parts();
    let chunks: Vec<_> = content.chunks(CHUNK_BYTES).map(|chunk| Ok(content.slice_ref(chunk))).collect();
    Response::from_parts(head, streamed(stream::iter(chunks)))
}

fn check_size(ObjectInfo { kind, size, id }: &ObjectInfo) -> Result<()> {
    if *size > OBJECT_BYTES_MAX {
        return Err(BrowseError::Limit(format!(
            "the {} {id} is larger than {} MiB",
            kind.name(),
            OBJECT_BYTES_MAX >> 20
        )));
    }
    Ok(())
}

fn unreadable(id: ObjectId) -> BrowseError {
    BrowseError::suspect(format!("cannot read the object {id}"))
}
