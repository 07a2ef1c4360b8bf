//! Downloads from a Hugging Face hub. `REPO` is `[datasets/|spaces/][OWNER/]NAME` or `kernels/OWNER/NAME`.
//!
//! | request | key |
//! | --- | --- |
//! | `REPO/resolve/COMMIT/FILE` | `REPO/@resolve/COMMIT/FILE` |
//! | `REPO/resolve/BRANCH/FILE` | the same, with the commit in the pointer `REPO/@branch/BRANCH` |
//! | `api/models/REPO` | `REPO` |
//! | `api/models/REPO/tree/...` | `REPO/@tree/...`; likewise `revision`, `refs`, `commits` and `auth-check` |
//! | POST `api/models/REPO/paths-info/REVISION` | `REPO/@paths-info/REVISION`, with the path or a hash of all paths as its query |
//!
//! Metadata of a branch also goes through its pointer. Without one, a key names the branch, as in release 0.3.0, and each file
//! is a pointer itself. That also serves a gated model, whose metadata is public.
//!
//! Clients that learn a file's Xet hash download it from the hub's storage directly, so no header or listing passes it on.

mod commits;
mod masks;

use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use headers::{CacheControl, ContentLength, HeaderMapExt};
use http::{HeaderMap, Method, Response, StatusCode, header};
use serde_json::{Value, json};
use url::{Url, form_urlencoded};

use crate::{
    key::Key,
    provider::{
        Answer, Body, ClientName, MountError, UpdateError, content,
        digest::{Digest, is_hex},
        header_names::EARLIER,
        tier::LongQuery,
    },
    providers::{
        escape::to_url,
        mirror::{
            document::Editor,
            exchange::{Exchange, Reply},
            fetch::{Fetch, Fetched, Index},
            format::{Format, TEXT_BYTES_MAX},
            holdings::Holdings,
            outage::driver::Equal,
            preset::{INDEX, Preset, is_name, json_response, segments},
            resource::with_query,
            rewrite::{Parser, invalid, json},
            rules::Lifetime,
            site::{Site, TOO_LONG, base_name, short_hash},
        },
        origin::client::read_body,
    },
    route_error::RouteError,
    util::{header::header_value, json::canonical},
};

const COMMIT: &str = "x-repo-commit";
const LINKED_ETAG: &str = "x-linked-etag";
const LINKED_SIZE: &str = "x-linked-size";
const ERROR_CODE: &str = "x-error-code";
const PATHS_INFO: &str = "paths-info";
const AUTH_CHECK: &str = "auth-check";
const BRANCH: &str = "branch";
/// The section of shared content.
const BLOBS: &str = "blobs";
const WHOAMI: &str = "@whoami";
const API_SECTIONS: [&str; 6] = ["revision", "tree", "refs", "commits", PATHS_INFO, AUTH_CHECK];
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
        if matches!(section, "resolve" | "tree" | PATHS_INFO) && is_hex(revision, 40) || section == BLOBS {
            Lifetime::Forever
        } else {
            INDEX
        }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        let all = segments(requested);
        let (is_api, names) = match &all[..] {
            ["api", "models", "datasets" | "spaces", ..] => return None,
            ["api", "whoami-v2"] => return Some(WHOAMI.to_owned()),
            ["api", "models", names @ ..] => (true, names),
            ["api", "datasets" | "spaces", ..] | ["api", "kernels", _, _, ..] => (true, &all[1..]),
            names => (false, names),
        };
        // `kernels` may also be the owner of a model.
        let longest = if all.starts_with(&["api", "models"]) { 2 } else { 3 };
        (1..=longest).rev().find_map(|length| {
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

    fn handshake(&self) -> Option<&'static str> {
        Some(WHOAMI)
    }

    /// The reason is `CODE COMMIT`. By the code, clients tell an optional file from a missing or gated repository.
    fn refusal(&self, response: &Response<Body>, has_credentials: bool) -> Option<(StatusCode, String)> {
        let header = |name| response.headers().get(name)?.to_str().ok().filter(|text| is_name(text, ""));
        let code = match (response.status(), header(ERROR_CODE)) {
            (StatusCode::UNAUTHORIZED, code) if has_credentials => code.filter(|code| *code == "GatedRepo")?,
            (StatusCode::UNAUTHORIZED, None) => "RepoNotFound",
            (_, code) => code?,
        };
        // A 401 would be about the node's token, not the client's.
        let status = if code.ends_with("NotFound") { StatusCode::NOT_FOUND } else { StatusCode::FORBIDDEN };
        Some((status, format!("{code} {}", header(COMMIT).unwrap_or_default())))
    }

    fn repeat(&self, status: StatusCode, reason: &str) -> Response<Body> {
        let parts = reason.split_once(' ').filter(|_| matches!(status.as_u16(), 403 | 404));
        let Some((code, commit)) = parts else { return json_response(status, &json!({ "error": reason })) };
        let mut response = json_response(status, &json!({ "error": format!("the origin reports {code}") }));
        for (name, value) in [(ERROR_CODE, code), (COMMIT, commit)] {
            if let Some(value) = value.parse().ok().filter(|_| !value.is_empty()) {
                response.headers_mut().insert(name, value);
            }
        }
        response
    }

    fn is_text(&self, path: &str) -> bool {
        Location::of(path).section != "resolve"
    }

    fn content_id(&self, path: &str, headers: &HeaderMap) -> Option<String> {
        commits::content_id(Location::of(path).repository, headers.get(LINKED_ETAG)?.to_str().ok()?)
    }

    async fn listed_id(&self, site: &Site, path: &str) -> Option<String> {
        let Location { repository, revision, file, .. } = Location::of(path);
        commits::listed_id(site, repository, revision, file).await
    }

    async fn holdings(&self, site: &Site, path: &str, target: &str, older: &Holdings) -> Holdings {
        commits::holdings(site, Location::of(path).repository, target, older).await
    }

    async fn former_targets(&self, site: &Site, path: &str) -> Vec<String> {
        let Location { repository, section: BRANCH, revision, .. } = Location::of(path) else { return Vec::new() };
        commits::former_targets(site, repository, revision).await
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        let location = Location::of(fetch.path);
        let path = fetch.path.replacen("/@", "/", 1);
        let has_type = matches!(segments(location.repository)[..], ["datasets" | "spaces", ..] | [_, _, _]);
        let api = if has_type { "api" } else { "api/models" };
        match location.section {
            _ if !is_repository(location.repository) => Err(UpdateError::NotFound),
            "resolve" if is_hex(location.revision, 40) => {
                Ok(describe_file(request_file(&Fetch { is_bulk: true, ..fetch }, &path).await?, location.revision))
            }
            "resolve" => resolve_branch(request_file(&fetch.unconditional(Method::HEAD), &path).await?),
            BRANCH => Box::pin(fetch_branch(&fetch, api, &location)).await,
            // The paths cannot be recovered from their hash.
            PATHS_INFO if fetch.query.as_ref().is_some_and(|query| query.starts_with('!')) => {
                Err(UpdateError::NotFound)
            }
            AUTH_CHECK if location.revision.is_empty() => fetch.file(&format!("{api}/{path}")).await,
            // This would describe the rights of the node's account.
            AUTH_CHECK => Err(UpdateError::Forbidden("this mirror is read-only".to_owned())),
            section if section.is_empty() || API_SECTIONS.contains(&section) => {
                let fetch = if section == PATHS_INFO { fetch.unconditional(Method::POST) } else { fetch };
                let url = fetch.url(&format!("{api}/{path}"));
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
        let Location { repository, section, revision, .. } = Location::of(exchange.path);
        let names_branch = section.is_empty() || !revision.is_empty() && !is_hex(revision, 40);
        let reply = match section {
            "" if repository == WHOAMI => Ok(whoami(exchange)),
            "" | "resolve" | "revision" | "tree" | PATHS_INFO if names_branch => Box::pin(serve_branch(exchange)).await,
            "resolve" | "tree" => {
                exchange
                    .with_fallback(Box::pin(serve_named(exchange)), &mut Equal(Box::pin(serve_unlisted(exchange))))
                    .await
            }
            _ => serve_named(exchange).await,
        };
        if let Err(MountError::Route(RouteError::NotFound { key })) = &reply {
            let _ = tokio::time::timeout(EXPLAIN_TIMEOUT, Box::pin(learn_error_code(exchange, key))).await;
        }
        reply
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
        [_] | [_, _] | ["datasets" | "spaces" | "kernels", _, _] => true,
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
        fetched = fetched.expecting_no_html();
    }
    let Some(tag) = fetched.header(LINKED_ETAG).or(fetched.header("etag")).map(str::to_owned) else { return fetched };
    let hex = tag.trim_start_matches("W/").trim_matches('"');
    let size = fetched.response.headers().typed_get::<ContentLength>();
    let digest = Digest::new("sha256", hex).or_else(|| Digest::git_blob(hex, size?.0));
    fetched.store(LINKED_ETAG, tag);
    fetched.verified(digest)
}

/// Finds the commit of a branch. The hub names it even for a missing file, and allows far more such requests than API calls.
async fn fetch_branch(
    fetch: &Fetch<'_>,
    api: &str,
    Location { repository, revision, .. }: &Location<'_>,
) -> Result<Fetched, UpdateError> {
    let head =
        fetch.unconditional(Method::HEAD).file(&format!("{repository}/resolve/{revision}/.gitattributes")).await?;
    let status = head.response.status();
    let code = head.header(ERROR_CODE);
    if !(status.is_success() || status == StatusCode::NOT_FOUND && code.is_none_or(|code| code == "EntryNotFound")) {
        return Ok(head);
    }
    if let Some(commit) = head.header(COMMIT).filter(|commit| is_hex(commit, 40)) {
        return head.pointer(commit);
    }
    let mut info = fetch.unconditional(Method::GET).file(&format!("{api}/{repository}/revision/{revision}")).await?;
    if !info.response.status().is_success() {
        return Ok(info);
    }
    let bytes = read_body(&info.url, std::mem::take(info.response.body_mut()), TEXT_BYTES_MAX).await?;
    info.pointer(&commits::of_metadata(&bytes).ok_or_else(|| invalid(&info.url, "it names no commit"))?)
}

/// Serves a file or metadata of a branch from the commit in its pointer.
async fn serve_branch(exchange: &Exchange<'_>) -> Reply {
    let Exchange { site, cluster, .. } = exchange;
    let Location { repository, section, revision, file } = Location::of(exchange.path);
    let (section, branch) = if section.is_empty() { ("revision", "main") } else { (section, revision) };
    let key = site.key(&format!("{repository}/@{BRANCH}/{branch}"))?;
    let file = if file.is_empty() { String::new() } else { format!("/{file}") };
    let query = &exchange.key.as_str()[base_name(exchange.key).len()..];
    let through_pointer = async {
        let pointer = match exchange.text(&key, exchange.policy.lifetime(exchange.key)).await {
            Err(
                error @ (MountError::Quota(_)
                | MountError::Route(RouteError::Pending { .. } | RouteError::Denied { .. })),
            ) => return Err(error),
            Err(_) => return Box::pin(serve_named(exchange)).await,
            Ok(pointer) => pointer,
        };
        let path_of = |commit: &str| format!("{repository}/@{section}/{commit}{file}{query}");
        let mut response = match Box::pin(exchange.serve_target(&Hf, &key, &pointer, &path_of)).await {
            // With the commit, the key is too long.
            Err(MountError::Key(_)) => return Box::pin(serve_named(exchange)).await,
            reply => reply?,
        };
        // huggingface_hub downloads from there. Otherwise it could store another commit's file under this one's digest.
        let may_fall_back = exchange.request.method == Method::HEAD && pointer.headers().contains_key(EARLIER);
        if let Some(commit) =
            response.headers().get(COMMIT).and_then(|commit| commit.to_str().ok()).filter(|_| may_fall_back)
        {
            let url = format!("{}/{}", exchange.mirror_url()?, to_url(&format!("{repository}/resolve/{commit}{file}")));
            response
                .headers_mut()
                .insert(header::LOCATION, header_value(&url).map_err(|error| exchange.failure(error))?);
        }
        Ok(response)
    };
    let by_name = async {
        // What is stored under the name of the branch may be from an earlier commit than its pointer.
        let is_superseded = cluster.is_held(&key) && (section == "resolve" || !exchange.may_serve_older());
        (cluster.is_held(exchange.key) && !is_superseded).then_some(())?;
        Some(serve_named(exchange).await)
    };
    exchange.with_fallback(Box::pin(through_pointer), &mut Equal(Box::pin(by_name))).await
}

/// Answers a probe for an optional file or folder that the held metadata of its commit does not list.
async fn serve_unlisted(exchange: &Exchange<'_>) -> Option<Reply> {
    let Location { repository, revision, file, .. } = Location::of(exchange.path);
    let is_absent = !file.is_empty() && commits::lacks(exchange.site, repository, revision, file).await;
    is_absent.then(|| Ok(Hf.repeat(StatusCode::NOT_FOUND, &format!("EntryNotFound {revision}"))))
}

/// Serves the requested key itself.
async fn serve_named(exchange: &Exchange<'_>) -> Reply {
    let Location { repository, section, revision, file } = Location::of(exchange.path);
    match section {
        "resolve" if is_hex(revision, 40) => serve_at_commit(exchange).await,
        "resolve" => {
            let pointer = exchange.text(exchange.key, exchange.policy.lifetime(exchange.key)).await?;
            Box::pin(
                exchange.serve_target(&Hf, exchange.key, &pointer, &|commit| {
                    format!("{repository}/@resolve/{commit}/{file}")
                }),
            )
            .await
        }
        PATHS_INFO => Box::pin(serve_paths_info(exchange)).await,
        "tree" if is_hex(revision, 40) => Box::pin(masks::serve(exchange)).await,
        _ => exchange.serve_document().await,
    }
}

fn resolve_branch(head: Fetched) -> Result<Fetched, UpdateError> {
    if !head.response.status().is_success() {
        return Ok(head);
    }
    let commit = head.header(COMMIT).filter(|commit| is_hex(commit, 40));
    head.pointer(commit.ok_or_else(|| invalid(&head.url, "X-Repo-Commit is missing"))?)
}

/// Sends several paths of a commit in one request. Otherwise each path is cached by itself, so that it can be validated.
async fn serve_paths_info(exchange: &Exchange<'_>) -> Reply {
    let queries = path_queries(exchange.body).map_err(RouteError::Request)?;
    let key_of = |query: &str| exchange.site.key(&with_query(exchange.path.to_owned(), query));
    let missing = queries.iter().filter(|query| !key_of(query).is_ok_and(|key| exchange.cluster.is_held(&key)));
    if missing.count() > 1 && Hf.lifetime(exchange.path) == Lifetime::Forever {
        let others = queries[1..].iter().filter_map(|query| Some(query.split_once('&')?.1));
        let form = Vec::from_iter([&*queries[0]].into_iter().chain(others)).join("&");
        let found = Box::pin(read_batch(exchange, form)).await?;
        return Ok(json_response(StatusCode::OK, &json(&found).map_err(|reason| exchange.failure(reason))?));
    }
    let lookups = stream::iter(queries).map(|query| async move {
        let key = key_of(&query)?;
        let found = masks::read(exchange, &key).await?;
        json::<Vec<Value>>(found.body()).map_err(|reason| exchange.failure(reason))
    });
    Ok(json_response(StatusCode::OK, &Value::Array(lookups.buffered(CONCURRENT_PATHS).try_concat().await?)))
}

/// Returns the response to `form`. It cannot be validated, so a masked one serves only in an outage, and its successor gets another key.
async fn read_batch(exchange: &Exchange<'_>, form: String) -> Result<String, MountError> {
    let key_of = |query: &str| exchange.site.key(&with_query(exchange.path.to_owned(), query));
    let first = key_of(&format!("!{}", short_hash(&form)))?;
    let successor = key_of(&format!("!{}", short_hash(&format!("unmasked {form}"))))?;
    let passed = key_of(TOO_LONG)?;
    let mut request = exchange.request.clone();
    request.extensions.insert(LongQuery(form));
    let with_form = Exchange { request: &request, ..exchange.clone() };
    let ask = Box::pin(with_form.text(&passed, Lifetime::Forever));
    let Some(key) = [&successor, &first].into_iter().find(|key| exchange.cluster.is_held(key)) else {
        let found = ask.await?.into_body();
        exchange.cluster.store(&first, found.clone().into()).await;
        return Ok(found);
    };
    let held = exchange.text(key, Lifetime::Forever).await?;
    if !masks::is_masked(held.body()) {
        return Ok(held.into_body());
    }
    let found = exchange.with_fallback(ask, &mut Equal(Box::pin(async { Some(Ok(held)) }))).await?.into_body();
    if !masks::is_masked(&found) {
        exchange.cluster.store(&successor, found.clone().into()).await;
    }
    Ok(found)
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
    let paths = values("paths");
    let expand = values("expand").iter().any(|value| value.eq_ignore_ascii_case("true"));
    if !(1..=PATHS_MAX).contains(&paths.len()) {
        return Err(format!("paths-info expects a POST with 1 to {PATHS_MAX} `paths`"));
    }
    let encoded = paths.iter().map(|path| String::from_iter(form_urlencoded::byte_serialize(path.as_bytes())));
    Ok(encoded.map(|path| format!("expand={expand}&paths={path}")).collect())
}

/// Serves a file of a commit. One that the commit lacks never appears, so the origin is not asked again.
async fn serve_at_commit(exchange: &Exchange<'_>) -> Reply {
    let Exchange { site, cluster, key, .. } = exchange;
    for asked in content::link(key, "").into_iter().chain([(*key).clone()]) {
        if !cluster.is_held(key) && site.recall_here(&asked).is_some_and(|answer| is_missing_entry(&answer)) {
            return Err(RouteError::NotFound { key: asked }.into());
        }
    }
    let mut response = Box::pin(exchange.serve_shared(&Hf)).await?;
    // In an outage, the headers may be those of another commit with the same file.
    response.headers_mut().insert(COMMIT, Location::of(exchange.path).revision.parse().expect("it is hexadecimal"));
    Ok(response)
}

fn is_missing_entry(answer: &Answer) -> bool {
    answer.is_absence() && answer.reason.starts_with("EntryNotFound ")
}

/// Makes sure that the error code of an absent `key` is remembered.
async fn learn_error_code(exchange: &Exchange<'_>, key: &Key) {
    match exchange.site.recall(key).await {
        Some(answer) if is_missing_entry(&answer) && exchange.policy.lifetime(key) == Lifetime::Forever => {
            exchange.site.remember_here(key, Some(answer));
        }
        None if exchange.cluster.pace(key).await.is_ok() => {
            let _ = exchange.policy.send(Method::HEAD, key, HeaderMap::new()).await;
        }
        _ => {}
    }
}

/// Names the cluster's client, never the node's account at the hub.
fn whoami(exchange: &Exchange<'_>) -> Response<Body> {
    let name = exchange.request.extensions.get().map_or("anonymous", |ClientName(name)| name);
    let auth = json!({ "type": "access_token", "accessToken": { "displayName": name, "role": "read" } });
    let mut response =
        json_response(StatusCode::OK, &json!({ "type": "user", "name": name, "orgs": [], "auth": auth }));
    response.headers_mut().typed_insert(CacheControl::new().with_no_store());
    response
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
        editor.replace(editor.text, canonical(document));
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
