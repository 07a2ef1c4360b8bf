//! Where objects come from.
//!
//! | file | concern |
//! | --- | --- |
//! | `directory` | a local directory, and its rules for links and hidden files |
//! | `web` | a web server |
//! | `range` | byte ranges of one version of a file |
//! | `prefix` | continuing a download without ranges |
//! | `store` | what goes through `object_store`: S3, and WebDAV listings |
//! | `s3` | S3's URLs, queries and XML (pure) |

mod directory;
mod prefix;
pub(super) mod range;
mod s3;
mod store;
mod web;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use tokio::time::sleep;
use url::Url;

use self::{directory::Directory, prefix::Prefix, store::Store, web::Web};
use super::{
    config::{FilesConfig, FilesError},
    content::{Compared, Content, Metadata, Representation},
    manifest::OBJECTS_MAX,
    upstream::Upstream,
};
use crate::{
    key::Key,
    provider::UpdateError,
    providers::{
        Origin,
        credentials::scrub,
        origin::{
            client::OriginHttp,
            hedge::{self, Rest},
        },
        parts::resumable,
    },
    util::body::restarting,
};

/// After this time, `Last-Modified` differs at an origin that sends the current time.
const DATE_RESOLUTION: Duration = Duration::from_secs(1);

/// A source of objects. Each method fails with [`UpdateError::NotFound`] only if the source definitely lacks the object.
#[derive(Clone)]
pub(super) enum Source {
    Directory(Directory),
    Web(Arc<Web>),
    Store(Arc<Store>),
    /// A function of the embedding program, which has no metadata without the content.
    Code(Arc<dyn Origin>),
}

impl Source {
    /// Opens a directory or a URL. `except` lists canonical paths that a directory never serves.
    ///
    /// # Errors
    /// [`FilesError::Source`].
    pub(super) fn open(config: &FilesConfig, except: &[PathBuf]) -> Result<Self, FilesError> {
        let directory = |path: &Path| Directory::open(path, except, config).map(Self::Directory);
        let opened = match config.source.contains("://").then(|| Url::parse(&config.source)) {
            None => directory(Path::new(&config.source)),
            Some(Err(error)) => Err(format!("invalid URL: {error}")),
            Some(Ok(url)) => match url.scheme() {
                "file" => {
                    url.to_file_path().map_err(|()| "not a local path".to_owned()).and_then(|path| directory(&path))
                }
                _ if s3::is_bucket(&url) => Store::s3(url, config.credentials.ca())
                    .map(|store| Self::Store(store.into()))
                    .map_err(|error| error.to_string()),
                "http" | "https" => {
                    config.client(url, None).and_then(|http| Web::new(http, None)).map(|web| Self::Web(web.into()))
                }
                _ => Store::other(url).map(|store| Self::Store(store.into())),
            },
        };
        opened.map_err(|reason| FilesError::Source { source_name: scrub(&config.source), reason: scrub(&reason) })
    }

    /// Creates the source of a mirror.
    pub(super) fn through(client: OriginHttp, upstream: Arc<dyn Upstream>) -> Result<Self, FilesError> {
        let source_name = scrub(client.origin.as_str());
        let web = Web::new(client, Some(upstream)).map_err(|reason| FilesError::Source { source_name, reason })?;
        Ok(Self::Web(web.into()))
    }

    /// Makes a directory or a bucket ignore the first component of each key.
    pub(super) fn skip_name(&mut self) {
        match self {
            Self::Directory(directory) => directory.skipped = 1,
            Self::Store(store) => Arc::make_mut(store).skipped = 1,
            Self::Web(_) | Self::Code(_) => {}
        }
    }

    /// Returns whether `source` is the URL of a web server, rather than a bucket or a directory.
    pub(super) fn is_web(source: &str) -> bool {
        Url::parse(source).is_ok_and(|url| matches!(url.scheme(), "http" | "https") && !s3::is_bucket(&url))
    }

    /// Returns whether an S3 client asks for a listing of this bucket.
    pub(super) fn is_listing(&self, uri: &http::Uri) -> bool {
        matches!(self, Self::Store(store) if s3::is_listing(uri, store.skipped))
    }

    /// Rejects a query for which the origin could return something other than the cached object.
    pub(super) fn check_query(&self, query: Option<&str>) -> Result<(), String> {
        match (self, query.unwrap_or_default()) {
            (Self::Directory(_) | Self::Code(_), _) | (_, "") => Ok(()),
            (Self::Web(_), _) => Err("files of a web server are cached by path only: remove the query".to_owned()),
            (Self::Store(_), query) => s3::check_query(query),
        }
    }

    /// Returns whether metadata is available without the content.
    pub(super) fn has_metadata(&self) -> bool {
        !matches!(self, Self::Code(_))
    }

    /// Returns whether requests carry credentials. Local sources count as authenticated.
    pub(super) fn is_authenticated(&self) -> bool {
        match self {
            Self::Web(web) => web.sends_credentials(),
            Self::Store(store) => store.is_signed,
            Self::Directory(_) | Self::Code(_) => true,
        }
    }

    /// Returns whether `path` is excluded as a hidden file.
    pub(super) fn hides(&self, path: &str) -> bool {
        matches!(self, Self::Directory(directory) if directory.hides(Path::new(path)))
    }

    /// Returns the metadata of an object.
    pub(super) async fn describe(&self, path: &Key) -> Result<(Metadata, Representation), UpdateError> {
        let head = match self {
            Self::Directory(directory) => return Ok((directory.metadata(path).await?, Representation::default())),
            Self::Web(web) => Some(web.head(path).await),
            Self::Store(store) => Some(store.head(path).await),
            Self::Code(_) => None,
        };
        match head {
            Some(result @ (Ok(_) | Err(UpdateError::Later { .. } | UpdateError::NotFound))) => result,
            // Links are often signed for GET only, and S3 explains its errors only in a body.
            _ => self.read(path).await.map(|content| (content.metadata, content.representation)),
        }
    }

    /// Starts to download an object.
    pub(super) async fn read(&self, path: &Key) -> Result<Content, UpdateError> {
        match self {
            Self::Directory(directory) => directory.read(path).await,
            Self::Web(web) => Ok(self.resumable(path, web.read(path).await?).filtered()),
            Self::Store(store) => Ok(self.resumable(path, store.read(path).await?)),
            Self::Code(origin) => Ok(origin.fetch(path.clone()).await?.into()),
        }
    }

    /// Starts to download an object, unless it still matches `held`.
    pub(super) async fn read_if_changed(&self, path: &Key, held: &Metadata) -> Result<Compared, UpdateError> {
        let has_validator = !held.validator.is_empty();
        let resumable = |content| self.resumable(path, content).filtered();
        let content = match self {
            Self::Web(web) if has_validator => match web.read_if_changed(path, held).await? {
                Compared::Changed(content) => Some(resumable(content)),
                unchanged => return Ok(unchanged),
            },
            Self::Store(store) if has_validator => store.read_if_changed(path, &held.validator).await?.map(resumable),
            _ => Some(self.read(path).await?),
        };
        // Some servers ignore conditions. Dropping the content cancels the download.
        let changed = content.filter(|content| !content.metadata.matches(held));
        Ok(changed.map_or(Compared::Unchanged(Representation::default()), Compared::Changed))
    }

    /// Makes a download resume after an interruption.
    fn resumable(&self, path: &Key, content: Content) -> Content {
        let metadata = content.metadata.clone();
        if !metadata.validator.starts_with('"') {
            return self.restartable(path, content);
        }
        let source = self.clone();
        let path = path.clone();
        let name = path.to_string();
        let rest = move |offset| {
            let source = source.clone();
            let path = path.clone();
            let metadata = metadata.clone();
            async move {
                match source.read_from(&path, offset, &metadata.validator).await {
                    Err(UpdateError::NotFound) if !source.has_replaced(&path, &metadata).await => {
                        Err(UpdateError::Unavailable(format!("cannot confirm that the origin has replaced {path}")))
                    }
                    rest => rest.map(|rest| rest.bytes),
                }
            }
            .boxed()
        };
        Content { bytes: resumable(name, content.bytes, rest), ..content }
    }

    /// Repeats an interrupted or silent download of a web server, and continues if it starts with the same bytes.
    fn restartable(&self, path: &Key, content: Content) -> Content {
        let Self::Web(web) = self.clone() else { return content };
        let path = path.clone();
        let metadata = content.metadata.clone();
        let after_error = {
            let web = web.clone();
            let path = path.clone();
            let metadata = metadata.clone();
            async move { Some(web.read(&path).await.ok().filter(|again| again.metadata == metadata)?.bytes) }
        };
        let bytes = hedge::stream(content.bytes, move |delivered: &Prefix| {
            let delivered = delivered.clone();
            let web = web.clone();
            let path = path.clone();
            let metadata = metadata.clone();
            async move {
                match web.read(&path).await {
                    Ok(again) if again.metadata == metadata => delivered.strip_from(again.bytes).await.map(Rest::Bytes),
                    Ok(_) | Err(UpdateError::NotFound) => {
                        Self::Web(web).has_replaced(&path, &metadata).await.then_some(Rest::Replaced)
                    }
                    Err(_) => None,
                }
            }
            .boxed()
        });
        Content { bytes: restarting(bytes, after_error.boxed(), 0), ..content }
    }

    /// Returns whether the origin has replaced or deleted the version `old`. This needs two equal responses, because
    /// some origins generate a new `ETag` or date for each request.
    async fn has_replaced(&self, path: &Key, old: &Metadata) -> bool {
        let current = async || match Box::pin(self.read(path)).await {
            Ok(content) => Some(Some(content.metadata)),
            Err(UpdateError::NotFound) => Some(None),
            Err(_) => None,
        };
        let Some(first) = current().await.filter(|first| first.as_ref() != Some(old)) else { return false };
        sleep(DATE_RESOLUTION).await;
        current().await == Some(first)
    }

    async fn read_from(&self, path: &Key, offset: u64, etag: &str) -> Result<Content, UpdateError> {
        match self {
            Self::Web(web) => web.read_from(path, offset, etag).await,
            Self::Store(store) => store.read_from(path, offset, etag).await,
            Self::Directory(_) | Self::Code(_) => unreachable!("only HTTP sources have ETags"),
        }
    }

    /// Lists the objects below `prefix` by relative path, except those that no request can name.
    ///
    /// # Errors
    /// The listing fails, or has more than [`OBJECTS_MAX`] objects.
    pub(super) async fn list(&self, prefix: &Key) -> Result<BTreeMap<String, Metadata>, UpdateError> {
        let listed = match self {
            Self::Directory(directory) => directory.list(prefix).await,
            Self::Web(web) => web.webdav.list(prefix).await,
            Self::Store(store) => store.list(prefix).await,
            Self::Code(_) => Ok(Vec::new()),
        };
        match listed {
            Ok(objects) if objects.len() > OBJECTS_MAX => {
                Err(UpdateError::Failed(format!("{prefix} has more than {OBJECTS_MAX} objects: raise the key depth")))
            }
            Err(UpdateError::NotFound) => Ok(BTreeMap::new()),
            listed => {
                Ok(listed?.into_iter().filter(|(path, _)| Key::new(format!("{prefix}/{path}")).is_ok()).collect())
            }
        }
    }
}
