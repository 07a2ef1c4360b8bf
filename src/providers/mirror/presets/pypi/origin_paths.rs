//! Finds the file at a `packages/` path of the origin, as a lock file with a replaced host requests it.
//!
//! | source | when |
//! | --- | --- |
//! | the links of the project's index | the origin is the real one |
//! | a pointer, `PROJECT/@file-at/PATH` | the origin is an upstream tier, whose links have other paths |
//! | the only held file of that name | the release has left its index, or the origin fails |

use http::{Method, Response, header};
use url::Url;

use crate::{
    key::Key,
    provider::{
        MountError, UpdateError,
        digest::is_hex,
        tier::{LowerTier, is_marked},
    },
    providers::mirror::{
        document::Stored,
        escape::{from_url, to_url},
        exchange::{ALWAYS_VALIDATE, Exchange, Reply, is_failure},
        fetch::{Fetch, Fetched},
        outage::driver::Equal,
        preset::{file_name, segments},
        releases::pypi::JSON,
        resource::with_header,
        rewrite::invalid,
        rules::Lifetime,
    },
    route_error::RouteError,
    util::header::header_value,
};

/// Precedes the path in the key of a pointer. Its content is the `HASH/FILE` of the file.
pub(super) const POINTER: &str = "@file-at/";

/// What an index says about one path.
#[derive(Default)]
struct Listing {
    /// The `HASH/FILE` at that path.
    found: Option<String>,
    /// The files of the same name at other paths.
    elsewhere: Vec<String>,
    /// Whether its links are those of a mirror, if it has any.
    is_mirrored: Option<bool>,
}

/// The search for one path.
struct Search<'a> {
    exchange: &'a Exchange<'a>,
    project: &'a str,
    path: &'a str,
}

/// Serves the file that the origin has, or had, at `path`.
pub(super) async fn serve(exchange: &Exchange<'_>, project: &str, path: &str) -> Reply {
    let name = Search { exchange, project, path }.run().await?;
    let file = exchange.site.key(&format!("{project}/{name}"))?;
    exchange.policy.check_denied(&file)?;
    let mut response = exchange.serve(&file).await?;
    if LowerTier::of(exchange.request).is_some() {
        let root = "../".repeat(path.matches('/').count());
        let location = format!("{root}files/{project}/{}", to_url(&name));
        response
            .headers_mut()
            .insert(header::CONTENT_LOCATION, header_value(&location).map_err(|error| exchange.failure(error))?);
    }
    Ok(response)
}

/// Fetches a pointer: asks an upstream tier which file it has at `url`.
pub(super) async fn ask_upstream(fetch: &Fetch<'_>, url: &Url) -> Result<Fetched, UpdateError> {
    if fetch.site.is_tier() == Some(false) {
        return Err(UpdateError::NotFound);
    }
    let head = fetch.unconditional(Method::HEAD).send(url).await?;
    if !head.response.status().is_success() {
        return Ok(head);
    }
    if !is_marked(head.response.headers()) {
        return Err(UpdateError::NotFound);
    }
    let name = head.header(header::CONTENT_LOCATION.as_str()).and_then(|location| name_in(location, fetch.path));
    head.pointer(&name.ok_or_else(|| invalid(url, "it does not name the file at this path"))?)
}

/// Returns the `HASH/FILE` at the end of `location`, if that has the file name of `path`.
fn name_in(location: &str, path: &str) -> Option<String> {
    let [.., hash, file] = segments(location)[..] else { return None };
    let file = from_url(file).ok()?;
    (is_file_hash(hash) && file == file_name(path)).then(|| format!("{hash}/{file}"))
}

fn is_file_hash(component: &str) -> bool {
    component == "_" || is_hex(component, 16)
}

impl Search<'_> {
    /// Returns the `HASH/FILE` of the file.
    async fn run(&self) -> Result<String, MountError> {
        let Self { exchange, project, path } = *self;
        let pointer = exchange.site.key(&format!("{project}/{POINTER}{path}"))?;
        if exchange.cluster.is_held(&pointer) {
            return Ok(exchange.text(&pointer, Lifetime::Forever).await?.into_body());
        }
        let held = async { Some(Ok(Response::new(self.held_file(&[]).await?))) };
        let found = exchange.with_fallback(Box::pin(self.ask(&pointer)), &mut Equal(Box::pin(held))).await;
        found.map(Response::into_body)
    }

    /// Asks the index or the upstream tier, and looks at the held files if they do not know the path.
    async fn ask(&self, pointer: &Key) -> Result<Response<String>, MountError> {
        let exchange = self.exchange;
        let mut listing = self.read_index(Lifetime::Forever).await?;
        if listing.found.is_none() && listing.is_mirrored.unwrap_or(exchange.site.is_tier() != Some(false)) {
            listing.found = unless_absent(exchange.text(pointer, Lifetime::Forever).await)?.map(Response::into_body);
        } else if listing.found.is_none() {
            listing = self.read_index(ALWAYS_VALIDATE).await?;
        }
        let name = match listing.found {
            None => self.held_file(&listing.elsewhere).await,
            found => found,
        };
        name.map(Response::new).ok_or_else(|| exchange.not_found())
    }

    /// Reads the project's index, also after its removal. An absent one lists nothing.
    async fn read_index(&self, lifetime: Lifetime) -> Result<Listing, MountError> {
        let Self { exchange, project, path } = *self;
        let default = Some(exchange.site.key(project)?).filter(|key| exchange.cluster.is_held(key));
        let index = default.unwrap_or(exchange.site.key(&with_header(project, &header::ACCEPT, JSON))?);
        let request = Box::pin(exchange.route_stored(&index, lifetime, &Method::GET, &[]));
        let reply =
            if exchange.cluster.is_held(&index) { request.await } else { exchange.watched(&index, request).await };
        // An upstream tier may hold the file without its index.
        if is_failure(&reply) && exchange.site.is_tier() == Some(true) {
            return Ok(Listing::default());
        }
        let Some(response) = unless_absent(reply)? else { return Ok(Listing::default()) };
        let mut listing = Listing::default();
        let select = |name: &str, _: &str, url: &str| {
            if listing.is_mirrored.is_none() {
                listing.is_mirrored = Some(has_path(url, &format!("files/{project}/{name}")));
            }
            if file_name(name) != file_name(path) {
                return None;
            }
            if has_path(url, path) {
                return Some(name.to_owned());
            }
            listing.elsewhere.push(name.to_owned());
            None
        };
        let found = async { Stored::open(response.into_body()).await?.find_map(select).await };
        listing.found = found.await.map_err(|error| exchange.failure(error))?;
        Ok(listing)
    }

    /// Returns the held file with the requested name, unless there are several. Clients check its hash.
    async fn held_file(&self, excluded: &[String]) -> Option<String> {
        let prefix = format!("{}/", self.project);
        let paths = self.exchange.site.held_paths(&prefix).await;
        let is_candidate = |name: &&str| {
            let is_file =
                name.split_once('/').is_some_and(|(hash, file)| is_file_hash(hash) && file == file_name(self.path));
            is_file && !excluded.iter().any(|other| other == name)
        };
        let names = Vec::from_iter(paths.iter().filter_map(|path| path.strip_prefix(&prefix)).filter(is_candidate));
        let [name] = names[..] else { return None };
        Some(name.to_owned())
    }
}

/// Returns whether `url` ends with the key-encoded `path`.
fn has_path(url: &str, path: &str) -> bool {
    let whole = Url::parse(url).ok().and_then(|url| from_url(&format!("_{}", url.path())).ok());
    whole.is_some_and(|whole| whole.ends_with(&format!("/{path}")))
}

fn unless_absent<T>(result: Result<T, MountError>) -> Result<Option<T>, MountError> {
    match result {
        Err(MountError::Route(RouteError::NotFound { .. })) => Ok(None),
        result => result.map(Some),
    }
}
