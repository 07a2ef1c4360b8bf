//! Resolves the revisions of a request, dispatches it, and adds the headers that all routes share.

use std::{num::NonZeroUsize, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, header, request::Parts};

use super::{
    archive, blame,
    command::Runner,
    diff,
    error::{BrowseError, Result},
    grep, log, raw,
    refs::{Match, RefTable},
    repo::{Location, Repo},
    response::{conditional, etag_of},
    route::{BrowsePath, Operation, Read, Route, split_first, split_id},
    tree,
};
use crate::{
    key::Key,
    provider::{
        AtLeast, Body, ServeError, VERSION, empty,
        header_names::{BASE_COMMIT, COMMIT},
    },
    providers::{
        git::{
            mirror::{snapshots::Snapshot, store::Mirrors},
            protocol::{object::ObjectId, references::References},
        },
        key_store::KEY_FILE,
        programs::FairQueue,
    },
    util::body::guarded,
};

/// Omits `public`, because the gateway adds `private` where rights apply.
const IMMUTABLE: &str = "max-age=31536000, immutable";

/// Serves the routes below `REPOSITORY/-/`.
pub(crate) struct Browser {
    /// The number of components in every repository's key, if it is fixed.
    pub(crate) depth: Option<NonZeroUsize>,
    runner: Arc<Runner>,
    pub(crate) export_subst: bool,
}

impl Browser {
    pub(crate) fn new(mirrors: &Mirrors, queue: FairQueue) -> Self {
        Self { depth: None, runner: Arc::new(Runner::new(mirrors, queue)), export_subst: false }
    }

    /// Returns `None` if `path` is not one of these routes.
    pub(crate) fn split<'a>(&self, path: &'a str) -> Option<BrowsePath<'a>> {
        BrowsePath::split(path, self.depth)
    }

    /// Parses a request. Returns `None` if it is not for one of these routes.
    pub(crate) fn route(&self, request: &Parts) -> Option<Result<Route>> {
        let mut route = self.split(request.uri.path())?.route(request);
        if let Ok(Route { operation: Operation::Read(Read::Archive(options)), .. }) = &mut route {
            options.export_subst = self.export_subst;
        }
        Some(route)
    }

    /// Responds from the mirror of `key`. Cancel safe.
    ///
    /// # Errors
    /// The mirror is absent or unreadable, or the node is overloaded.
    pub(crate) async fn serve(
        &self,
        mirrors: &Mirrors,
        key: &Key,
        route: Route,
        request: Parts,
    ) -> Result<Response<Body>, ServeError> {
        let is_immutable = route.is_immutable();
        let key_dir = mirrors.store.key_dir(key);
        let reading = mirrors.readers.enter(&key_dir);
        // Read before the references: they may change in between, but not become older.
        let version = match mirrors.store.settled_version(key).await {
            None if !mirrors.store.holds(key, KEY_FILE).await? => return Err(ServeError::NotHeld),
            None if !is_immutable => mirrors.unsettled_version(key).await,
            version => version,
        };
        let repo = Repo::new(mirrors, self.runner.clone(), key.clone(), key_dir, request);
        let headers = HeaderMap::from_iter(version.map(|version| (VERSION, AtLeast::Version(version).to_value())));
        let result = async {
            let references = if is_immutable {
                References::default()
            } else {
                mirrors.references(key).await.map_err(|error| ServeError::Suspect(error.to_string()))?
            };
            serve_from(repo, references, route, headers).await
        };
        match result.await {
            _ if reading.is_disturbed() => Err(ServeError::NotHeld),
            Err(_) if !mirrors.store.holds(key, KEY_FILE).await? => Err(ServeError::NotHeld),
            result => result,
        }
    }

    /// Like [`Self::serve`], from a snapshot and the references that led to it.
    pub(crate) async fn serve_snapshot(
        &self,
        mirrors: &Mirrors,
        key: &Key,
        (snapshot, references): (Snapshot, References),
        route: Route,
        request: Parts,
    ) -> Result<Response<Body>, ServeError> {
        let repo = Repo::new(mirrors, self.runner.clone(), key.clone(), snapshot.path().to_owned(), request);
        let response = serve_from(repo, references, route, HeaderMap::new()).await?;
        Ok(response.map(|body| guarded(body, snapshot)))
    }
}

async fn serve_from(
    repo: Repo,
    references: References,
    route: Route,
    mut headers: HeaderMap,
) -> Result<Response<Body>, ServeError> {
    let repo = Arc::new(repo);
    let is_immutable = route.is_immutable();
    let mut response =
        respond(&repo, &RefTable(references), route, &mut headers).await.or_else(BrowseError::into_response)?;
    let caching = if is_immutable && !response.status().is_client_error() { IMMUTABLE } else { "no-cache" };
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    response.headers_mut().extend(headers);
    Ok(if repo.request.method == Method::HEAD { response.map(|_| empty()) } else { response })
}

/// Runs the operation. The commits go into `headers`, so that an error response names them too.
async fn respond(repo: &Arc<Repo>, refs: &RefTable, route: Route, headers: &mut HeaderMap) -> Result<Response<Body>> {
    let tagged = |response: Response<Bytes>| {
        let etag = etag_of(response.body());
        conditional(&repo.request, response, etag)
    };
    let gitea_target = route.gitea_target().filter(|_| refs.longest_match(&route.target).is_none());
    let read = match route.operation {
        Operation::Read(read) => read,
        Operation::Refs(options) => {
            headers.extend(refs.longest_match(b"HEAD").map(|head| (COMMIT, header_value(head.id))));
            return Ok(tagged(refs.page(&repo.key, &repo.request, &options)));
        }
    };
    let at = if read.takes_path() {
        locate(repo, refs, gitea_target.as_ref().unwrap_or(&route.target)).await?
    } else {
        resolve(repo, refs, &route.target).await?
    };
    headers.insert(COMMIT, header_value(at.commit));
    let base = match &route.base {
        Some(base) => Some(resolve(repo, refs, base).await?.commit),
        None => None,
    };
    headers.extend(base.map(|base| (BASE_COMMIT, header_value(base))));
    let range = || (base.expect("a comparison is parsed with its base"), at.commit);
    match read {
        Read::Raw(options) => raw::respond(repo, &at, options).await,
        Read::Archive(options) => archive::respond(repo, &refs.0, &at, options).await,
        Read::Tree(options) => tree::page(repo, &at, options).await.map(tagged),
        Read::Commit => log::commit(repo, at.commit).await.map(tagged),
        Read::Log(options) => log::page(repo, at, base, options).await.map(tagged),
        Read::Diff(options) => diff::respond(repo, base, at.commit, options).await,
        Read::MergeBase => diff::merge_base(repo, range()).await.map(tagged),
        Read::Blame(options) => blame::respond(repo, at, options).await,
        Read::Grep(options) => grep::respond(repo, at.commit, options).await,
    }
}

/// Resolves `REV/PATH`, where `REV` is a full id, the longest reference, or an abbreviated id, in that order.
async fn locate(repo: &Repo, refs: &RefTable, target: &[u8]) -> Result<Location> {
    let (id, reference, path) = if let Some((id, path)) = split_id(target) {
        (id, None, path)
    } else if let Some(Match { name, id, path }) = refs.longest_match(target) {
        (id, Some(name), path)
    } else {
        let (digits, path) = split_first(target);
        (repo.expand(digits).await?.ok_or_else(|| BrowseError::unknown(target))?, None, path)
    };
    Ok(Location { commit: repo.peel(id).await?, reference, path: path.to_vec() })
}

/// Resolves a revision that no path may follow.
async fn resolve(repo: &Repo, refs: &RefTable, revision: &[u8]) -> Result<Location> {
    Some(locate(repo, refs, revision).await?)
        .filter(|at| at.path.is_empty())
        .ok_or_else(|| BrowseError::unknown(revision))
}

fn header_value(id: ObjectId) -> HeaderValue {
    id.to_string().try_into().expect("hexadecimal digits are a header value")
}
