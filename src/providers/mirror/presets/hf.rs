//! Downloads from a Hugging Face hub. `REPO` is `[datasets/|spaces/][OWNER/]NAME`.
//!
//! | request | key |
//! | --- | --- |
//! | `REPO/resolve/COMMIT/FILE` | `REPO/@resolve/COMMIT/FILE` |
//! | `REPO/resolve/BRANCH/FILE` | `REPO/@resolve/BRANCH/FILE`, a pointer to a commit |
//! | `api/models/REPO` | `REPO` |
//! | `api/models/REPO/tree/...` | `REPO/@tree/...`; likewise `revision`, `refs` and `commits` |
//! | POST `api/models/REPO/paths-info/REVISION` | `REPO/@paths-info/REVISION`, with a query for each path |
//!
//! Clients that learn a file's Xet hash download it from the hub's storage directly, so no header or listing passes it on.

use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use headers::{ContentLength, HeaderMapExt};
use http::{HeaderMap, Method, Response, StatusCode};
use serde_json::{Value, json};
use url::{Url, form_urlencoded};

use crate::{
    provider::{Body, MountError, UpdateError},
    providers::mirror::{
        digest::{Digest, is_hex},
        document::Editor,
        exchange::{Exchange, Reply},
        fetch::{Fetch, Fetched, Index},
        format::Format,
        preset::{INDEX, Preset, is_name, json_response, segments},
        resource::with_query,
        rewrite::{Parser, invalid, json},
        rules::Lifetime,
    },
    route_error::RouteError,
};

const COMMIT: &str = "x-repo-commit";
const LINKED_ETAG: &str = "x-linked-etag";
const LINKED_SIZE: &str = "x-linked-size";
const ERROR_CODE: &str = "x-error-code";
const PATHS_INFO: &str = "paths-info";
const API_SECTIONS: [&str; 5] = ["revision", "tree", "refs", "commits", PATHS_INFO];
/// How many paths one `paths-info` request may name, and how many of them are looked up at once.
const PATHS_MAX: usize = 1_000;
const CONCURRENT_PATHS: usize = 8;
/// Clients wait ten seconds for a HEAD.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Hf;

#[async_trait]
impl Preset for Hf {
    fn lifetime(&self, path: &str) -> Lifetime {
        let Location { section, revision, .. } = Location::of(path);
        if matches!(section, "resolve" | "tree" | PATHS_INFO) && is_hex(revision, 40) {
            Lifetime::Forever
        } else {
            INDEX
        }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        let all = segments(requested);
        let (is_api, names) = match &all[..] {
            ["api", "models", "datasets" | "spaces", ..] => return None,
            ["api", "models", names @ ..] => (true, names),
            ["api", "datasets" | "spaces", ..] => (true, &all[1..]),
            names => (false, names),
        };
        (1..=3).rev().find_map(|length| {
            let (repository, rest) = names.split_at_checked(length)?;
            let repository = Some(repository.join("/")).filter(|name| is_repository(name))?;
            match rest {
                [] if is_api => Some(repository),
                [section, ..] if is_api && API_SECTIONS.contains(section) => {
                    Some(format!("{repository}/@{}", rest.join("/")))
                }
                ["resolve", _, _, ..] if !is_api => Some(format!("{repository}/@{}", rest.join("/"))),
                _ => None,
            }
        })
    }

    fn package<'p>(&self, path: &'p str) -> Option<&'p str> {
        Some(Location::of(path).repository)
    }

    fn forwards_query(&self, path: &str, _parameter: &str) -> bool {
        Location::of(path).section != "resolve"
    }

    /// A repository may have HTML under any name.
    fn format(&self, _path: &str) -> Format {
        Format::Any
    }

    fn reads_by_post(&self, path: &str) -> bool {
        Location::of(path).section == PATHS_INFO
    }

    fn error(&self, _path: &str, status: StatusCode, message: &str) -> Option<Response<Body>> {
        Some(json_response(status, &json!({ "error": message })))
    }

    fn is_text(&self, path: &str) -> bool {
        Location::of(path).section != "resolve"
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        let (location, path) = (Location::of(fetch.path), fetch.path.replacen("/@", "/", 1));
        match location.section {
            _ if !is_repository(location.repository) => Err(UpdateError::NotFound),
            "resolve" if is_hex(location.revision, 40) => {
                Ok(describe_file(request_file(&Fetch { is_bulk: true, ..fetch }, &path).await?, location.revision))
            }
            "resolve" => resolve_branch(request_file(&fetch.unconditional(Method::HEAD), &path).await?),
            section if section.is_empty() || API_SECTIONS.contains(&section) => {
                let fetch = if section == PATHS_INFO { fetch.unconditional(Method::POST) } else { fetch };
                let models = if path.starts_with("datasets/") || path.starts_with("spaces/") { "" } else { "models/" };
                let url = fetch.url(&format!("api/{models}{path}"));
                let index = Index {
                    path,
                    url,
                    other_url: None,
                    variant: None,
                    accept: "application/json",
                    parser: Parser::Text(rewrite),
                };
                Ok(fetch.document(&index).await?.paged())
            }
            _ => Err(UpdateError::NotFound),
        }
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        let Location { repository, section, revision, file } = Location::of(exchange.path);
        let reply = match section {
            "resolve" if is_hex(revision, 40) => exchange.serve(exchange.key).await,
            "resolve" => exchange.serve_pointer(|commit| format!("{repository}/@resolve/{commit}/{file}")).await,
            PATHS_INFO => Box::pin(serve_paths_info(exchange)).await,
            _ => exchange.serve_document().await,
        };
        match reply {
            Err(MountError::Route(error @ (RouteError::NotFound { .. } | RouteError::Failed { .. }))) => {
                let explained = tokio::time::timeout(EXPLAIN_TIMEOUT, explain(exchange)).await;
                explained.ok().flatten().ok_or(error.into())
            }
            reply => reply,
        }
    }
}

/// The parts of a key's path. Missing ones are empty.
struct Location<'a> {
    repository: &'a str,
    section: &'a str,
    revision: &'a str,
    file: &'a str,
}

impl<'a> Location<'a> {
    fn of(path: &'a str) -> Self {
        let (repository, rest) = path.split_once("/@").unwrap_or((path, ""));
        let mut parts = rest.splitn(3, '/');
        let [section, revision, file] = [(); 3].map(|()| parts.next().unwrap_or_default());
        Self { repository, section, revision, file }
    }
}

fn is_repository(name: &str) -> bool {
    let is_shaped = match segments(name)[..] {
        ["api", ..] | ["datasets" | "spaces"] => false,
        [_] | [_, _] | ["datasets" | "spaces", _, _] => true,
        _ => false,
    };
    is_shaped && is_name(name, "._-/")
}

/// Falls back to the hub's redirect for a HEAD, which a URL that is signed for GET refuses.
async fn request_file(fetch: &Fetch<'_>, path: &str) -> Result<Fetched, UpdateError> {
    let mut fetched = fetch.file(path).await?;
    if fetch.method == Method::HEAD
        && fetched.response.status().is_client_error()
        && let Some(size) = fetched.header(LINKED_SIZE).and_then(|size| size.parse().ok())
    {
        *fetched.response.status_mut() = StatusCode::OK;
        fetched.response.headers_mut().clear();
        fetched.response.headers_mut().typed_insert(ContentLength(size));
    }
    Ok(fetched)
}

/// Keeps the headers that clients need, and verifies the file by its tag: a SHA-256 for large files, else a git blob id.
fn describe_file(mut fetched: Fetched, commit: &str) -> Fetched {
    fetched.store(COMMIT, commit.to_owned());
    fetched.keep(LINKED_SIZE);
    // The hub always names the commit. A proxy's error page does not.
    if fetched.header(COMMIT).is_none() {
        fetched = fetched.expecting(Format::NotHtml);
    }
    let Some(tag) = fetched.header(LINKED_ETAG).or(fetched.header("etag")).map(str::to_owned) else { return fetched };
    let (hex, size) =
        (tag.trim_start_matches("W/").trim_matches('"'), fetched.response.headers().typed_get::<ContentLength>());
    let digest = Digest::new("sha256", hex).or_else(|| Digest::git_blob(hex, size?.0));
    fetched.store(LINKED_ETAG, tag);
    fetched.verified(digest)
}

fn resolve_branch(head: Fetched) -> Result<Fetched, UpdateError> {
    if !head.response.status().is_success() {
        return Ok(head);
    }
    let commit = head.header(COMMIT).filter(|commit| is_hex(commit, 40));
    head.pointer(commit.ok_or_else(|| invalid(&head.url, "X-Repo-Commit is missing"))?)
}

/// Caches each path by itself, because a key cannot hold a long list.
async fn serve_paths_info(exchange: &Exchange<'_>) -> Reply {
    let queries = path_queries(exchange.body).map_err(RouteError::Request)?;
    let lookups = stream::iter(queries).map(|query| async move {
        let key = exchange.site.key(&with_query(exchange.path.to_owned(), &query))?;
        let found = exchange.text(&key, exchange.policy.lifetime(&key)).await?;
        json::<Vec<Value>>(found.body()).map_err(|reason| exchange.failure(reason))
    });
    Ok(json_response(StatusCode::OK, &Value::Array(lookups.buffered(CONCURRENT_PATHS).try_concat().await?)))
}

/// Splits the form or JSON of a `paths-info` request into one form for each path.
pub(in crate::providers::mirror) fn path_queries(body: &[u8]) -> Result<Vec<String>, String> {
    let values = |name: &str| -> Vec<String> {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match serde_json::from_slice::<Value>(body).as_ref().map(|fields| fields.get(name)) {
            Ok(Some(Value::Array(items))) => items.iter().map(text).collect(),
            Ok(value) => value.into_iter().map(text).collect(),
            Err(_) => form_urlencoded::parse(body).filter(|pair| pair.0 == name).map(|pair| pair.1.into()).collect(),
        }
    };
    let (paths, expand) = (values("paths"), values("expand").iter().any(|value| value.eq_ignore_ascii_case("true")));
    if !(1..=PATHS_MAX).contains(&paths.len()) {
        return Err(format!("paths-info expects a POST with 1 to {PATHS_MAX} `paths`"));
    }
    let encoded = paths.iter().map(|path| String::from_iter(form_urlencoded::byte_serialize(path.as_bytes())));
    Ok(encoded.map(|path| format!("expand={expand}&paths={path}")).collect())
}

/// Asks the origin for its error code, by which clients tell an optional file from a missing or gated repository.
async fn explain(exchange: &Exchange<'_>) -> Option<Response<Body>> {
    exchange.cluster.pace(exchange.key).await.ok()?;
    let (_, origin) = exchange.policy.send(Method::HEAD, exchange.key, HeaderMap::new()).await.ok()?;
    let code = origin.headers().get(ERROR_CODE).filter(|_| origin.status().is_client_error())?.to_str().ok()?;
    // A 401 would be about the node's token, not the client's.
    let status = if code.ends_with("NotFound") { StatusCode::NOT_FOUND } else { StatusCode::FORBIDDEN };
    let mut response = Hf.error(exchange.path, status, &format!("the origin reports {code}"))?;
    for name in [ERROR_CODE, COMMIT] {
        if let Some(value) = origin.headers().get(name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    Some(response)
}

pub(in crate::providers::mirror) fn rewrite(editor: &mut Editor<'_>, _: &str, _: &Url) -> Result<(), String> {
    let mut document: Value = json(editor.text)?;
    if !document.is_array()
        && document.as_object().is_none_or(|fields| fields.is_empty() || fields.contains_key("error"))
    {
        return Err("the JSON describes no repository".to_owned());
    }
    if editor.text.contains("\"xetHash\"") {
        remove_xet(&mut document);
        editor.replace(editor.text, document.to_string());
    }
    Ok(())
}

fn remove_xet(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_xet),
        Value::Object(fields) => {
            fields.remove("xetHash");
            fields.values_mut().for_each(remove_xet);
        }
        _ => {}
    }
}
