//! Maps a request path to its key and its smart HTTP or LFS operation. Pure.
//!
//! Clients append an endpoint to the repository URL (gitprotocol-http(5)), and `.git` is optional. All spellings map to
//! one key.

use http::{Method, StatusCode, request::Parts};

use super::{
    lfs::pointer::{OBJECTS, Pointer},
    origin::templates::Origins,
};
use crate::{
    key::{Key, KeyError},
    provider::{
        STALE_PREFIX,
        header_names::{ACCEPTS_STALE, BY_PREFIX},
    },
};

/// The fixed endpoints below a repository.
const TAILS: [&str; 6] =
    ["/info/refs", BUNDLE, "/git-upload-pack", "/git-receive-pack", "/git-upload-archive", "/HEAD"];

/// The endpoint of the mirror's bundle.
const BUNDLE: &str = "/info/bundle";
/// The prefix of all LFS endpoints.
const LFS: &str = "/info/lfs/";

/// Returns the key of a percent-encoded request path.
pub(crate) fn key_of(path: &str, origins: &Origins) -> Result<Key, KeyError> {
    let whole = Key::from_path(&without_last_slashes(path))?;
    let rooted = format!("/{whole}");
    let (repository, tail) = rooted.split_at(without_tail(&rooted).len());
    let key = key_of_name(repository.trim_start_matches('/'), origins)?;
    match tail.strip_prefix(OBJECTS).and_then(Pointer::parse) {
        Some(object) => object.key_in(&key),
        None => Ok(key),
    }
}

/// Returns the key of a percent-encoded path that names only a repository.
pub(crate) fn key_of_repository(path: &str, origins: &Origins) -> Result<Key, KeyError> {
    key_of_name(Key::from_path(path.trim_end_matches('/'))?.as_str(), origins)
}

fn key_of_name(repository: &str, origins: &Origins) -> Result<Key, KeyError> {
    let name = repository.strip_suffix(".git").unwrap_or(repository);
    let key = match name.split_once('/') {
        Some((host, rest)) if origins.host_in_key() => Key::new(format!("{}/{rest}", host.to_ascii_lowercase()))?,
        _ => Key::new(name)?,
    };
    check(&key)?;
    origins.remote(&key)?;
    Ok(key)
}

/// Removes extra slashes after the repository name, which result from a URL such as `org/repo/`.
fn without_last_slashes(path: &str) -> String {
    let path = path.trim_end_matches('/');
    let (repository, tail) = path.split_at(without_tail(path).len());
    format!("{}{tail}", repository.trim_end_matches('/'))
}

/// Checks that `key` is a valid repository name.
pub(crate) fn check(key: &Key) -> Result<(), KeyError> {
    let allowed = |c: char| c.is_alphanumeric() || "._~+@/- ()".contains(c);
    if !key.as_str().chars().all(allowed) {
        let allowed = "only letters, digits, spaces and ._~+@/-() are allowed in the name of a repository";
        return Err(KeyError::Character(allowed));
    }
    if key.components().any(|component| component.starts_with(' ') || component.ends_with(' ')) {
        return Err(KeyError::Character("a space at the beginning or end of a component"));
    }
    let ends_in_git = |part: &str| part.len() >= 4 && part.as_bytes()[part.len() - 4..].eq_ignore_ascii_case(b".git");
    if key.components().any(ends_in_git) {
        return Err(KeyError::Refused("a component ends in `.git`".to_owned()));
    }
    let rooted = format!("/{key}");
    if without_tail(&rooted).len() < rooted.len() {
        return Err(KeyError::Refused("it ends in a git endpoint, such as /info/refs".to_owned()));
    }
    Ok(())
}

/// Removes the endpoint that a client appended.
fn without_tail(path: &str) -> &str {
    if let Some(repository) = TAILS.iter().find_map(|tail| path.strip_suffix(tail)) {
        return repository;
    }
    if let Some(tail) = lfs_endpoint(path) {
        return &path[..path.len() - tail.len() - LFS.len()];
    }
    match path.rfind("/objects/") {
        Some(at) if is_object(&path[at + "/objects/".len()..]) => &path[..at],
        _ => path,
    }
}

/// Matches paths of the dumb protocol, such as `info/packs`, `pack/pack-HASH.idx` and `3f/HASH`.
fn is_object(tail: &str) -> bool {
    let hex = |text: &str, len: usize| text.len() >= len && text.bytes().all(|b| b.is_ascii_hexdigit());
    match tail.split_once('/') {
        Some(("info" | "pack", name)) => !name.contains('/'),
        Some((fan, name)) => fan.len() == 2 && hex(fan, 2) && hex(name, 38),
        None => false,
    }
}

/// Matches `objects/batch`, `locks/verify` and the like.
fn is_lfs_endpoint(tail: &str) -> bool {
    ["objects", "locks", "verify"].contains(&tail.split('/').next().unwrap_or_default())
}

/// The kind of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum GitRequest {
    /// The advertisement that every fetch begins with.
    Advertisement,
    /// The fetch itself.
    UploadPack,
    /// The bundle, or a part of it.
    Bundle,
    /// An LFS batch request.
    Batch,
    /// The download of an LFS object.
    Object,
    /// Either request of a push.
    Push,
    /// A request to the LFS locking API.
    Locks,
    /// An unsupported LFS request, and its response.
    RefusedLfs(StatusCode, &'static str),
    /// Any other unsupported request, and its response.
    Refused(StatusCode, &'static str),
}

/// Classifies a request. The dumb protocol is unsupported: it would expose files that a repack deletes, and git has not
/// needed it since 1.6.6.
pub(crate) fn classify(method: &Method, path: &str, query: Option<&str>) -> GitRequest {
    let service = query.unwrap_or("").split('&').find_map(|pair| pair.strip_prefix("service="));
    if path.ends_with("/git-receive-pack") || service == Some("git-receive-pack") {
        return GitRequest::Push;
    }
    if let Some(tail) = lfs_endpoint(path) {
        return classify_lfs(method, tail);
    }
    let read = *method == Method::GET || *method == Method::HEAD;
    match service {
        Some("git-upload-pack") if path.ends_with("/info/refs") && read => GitRequest::Advertisement,
        _ if path.ends_with("/git-upload-pack") && *method == Method::POST => GitRequest::UploadPack,
        None if path.ends_with(BUNDLE) && read => GitRequest::Bundle,
        _ if path.ends_with("/git-upload-pack") => GitRequest::Refused(StatusCode::METHOD_NOT_ALLOWED, "POST only\n"),
        Some(_) => GitRequest::Refused(StatusCode::FORBIDDEN, "only git-upload-pack is served here\n"),
        None if without_tail(path).len() < path.len() => {
            GitRequest::Refused(StatusCode::FORBIDDEN, "git's dumb HTTP protocol is not served here\n")
        }
        None => GitRequest::Refused(
            StatusCode::NOT_FOUND,
            "this is a git repository: use git clone, or append /-/tree/HEAD\n",
        ),
    }
}

/// Returns the part of an LFS path after `/info/lfs/`.
pub(super) fn lfs_endpoint(path: &str) -> Option<&str> {
    path.rfind(LFS).map(|at| &path[at + LFS.len()..]).filter(|tail| is_lfs_endpoint(tail))
}

fn classify_lfs(method: &Method, tail: &str) -> GitRequest {
    let object = || tail.strip_prefix("objects/").and_then(Pointer::parse);
    match *method {
        Method::POST if tail == "objects/batch" => GitRequest::Batch,
        Method::GET | Method::HEAD if object().is_some() => GitRequest::Object,
        _ if tail.starts_with("locks") => GitRequest::Locks,
        _ => GitRequest::RefusedLfs(StatusCode::NOT_FOUND, "this mirror serves only the batch API of Git LFS"),
    }
}

/// Returns the URL of an LFS endpoint, as git-lfs derives it from the URL of a repository.
pub(super) fn lfs_url(repository: &str, endpoint: &str) -> String {
    let repository = repository.trim_end_matches('/');
    format!("{}.git{LFS}{endpoint}", repository.strip_suffix(".git").unwrap_or(repository))
}

/// Returns the URL by which the client reached the cluster: its scheme, its host, and the prefix for stale listings if it has that.
pub(super) fn node_url(request: &Parts) -> Option<String> {
    // With several proxies, the first value is the client's.
    let header = |name: &str| request.headers.get(name)?.to_str().ok()?.split(',').next().map(str::trim);
    let scheme = header("x-forwarded-proto").filter(|scheme| *scheme == "https").unwrap_or("http");
    let prefix = if request.headers.get(ACCEPTS_STALE) == Some(&BY_PREFIX) { STALE_PREFIX } else { "" };
    Some(format!("{scheme}://{}{prefix}", header("x-forwarded-host").or_else(|| header("host"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(path: &str) -> Result<String, KeyError> {
        key_of(path, &Origins::parse("https://host/{key}.git", &[], false).unwrap()).map(|key| key.as_str().to_owned())
    }

    #[test]
    fn every_way_to_write_a_repository_is_one_key() {
        for tail in [
            "",
            "/info/refs",
            "/git-upload-pack",
            "/git-receive-pack",
            "/HEAD",
            "/objects/info/packs",
            "/objects/info/alternates",
            "/objects/pack/pack-0123456789012345678901234567890123456789.idx",
            "/objects/3f/01234567890123456789012345678901234567",
            "/info/lfs/objects/batch",
            "/info/lfs/locks",
            "/info/lfs/locks/verify",
            "/info/lfs/locks/7/unlock",
        ] {
            assert_eq!(key(&format!("/org/repo.git{tail}")).as_deref(), Ok("org/repo"), "{tail}");
            assert_eq!(key(&format!("/org/repo{tail}")).as_deref(), Ok("org/repo"), "{tail}");
        }
        for path in [
            "/org%2Frepo",
            "/org/repo/",
            "/org/repo//info/refs",
            "/org/repo.git//info/refs",
            "/org/repo.git//",
            "/org/repo.git//info/lfs/locks",
        ] {
            assert_eq!(key(path).as_deref(), Ok("org/repo"), "{path}");
        }
        assert_eq!(
            key("/org/My%20Project%20%28new%29/_git/repo/info/refs").as_deref(),
            Ok("org/My Project (new)/_git/repo")
        );
        assert_eq!(key("/org/Pr%C3%BCfung").as_deref(), Ok("org/Prüfung"));
    }

    #[test]
    fn a_repository_may_have_the_name_of_a_part_of_a_tail() {
        for path in [
            "/info/lfs",
            "/org/info/lfs/x",
            "/org/objects/readme",
            "/objects/ab",
            "/org/info",
            "/org/refs",
            "/a.b/c~d+e@f",
        ] {
            assert_eq!(key(path).as_deref(), Ok(&path[1..]));
        }
    }

    #[test]
    fn an_object_of_git_lfs_is_a_key_below_its_repository() {
        let name = format!("info/lfs/objects/{}/7", "0a".repeat(32));
        for path in [format!("/org/repo.git/{name}"), format!("/org/repo/{name}"), format!("/org/repo.git//{name}")] {
            assert_eq!(key(&path), Ok(format!("org/repo/{name}")), "{path}");
        }
        assert!(check(&Key::new(format!("org/repo/{name}")).unwrap()).is_err(), "no repository has this name");
        assert!(key(&format!("/../repo/{name}")).is_err() && key(&format!("/{name}")).is_err());
    }

    #[test]
    fn a_client_behind_proxies_gets_links_to_the_first_one() {
        for (headers, expected) in [
            (&[("host", "n1:81")][..], Some("http://n1:81")),
            (&[("host", "n1"), ("x-forwarded-proto", "https")], Some("https://n1")),
            (
                &[("host", "n1"), ("x-forwarded-host", "git.corp, b"), ("x-forwarded-proto", "https, http")],
                Some("https://git.corp"),
            ),
            (&[("host", "n1"), ("x-forwarded-proto", "javascript")], Some("http://n1")),
            (&[], None),
        ] {
            let request = http::Request::post("/a.git/info/lfs/objects/batch");
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            assert_eq!(node_url(&request.body(()).unwrap().into_parts().0).as_deref(), expected, "{headers:?}");
        }
    }

    #[test]
    fn the_lfs_server_is_where_git_lfs_expects_it() {
        for url in ["https://h.example/a/b", "https://h.example/a/b.git", "https://h.example/a/b.git/"] {
            assert_eq!(lfs_url(url, "locks"), "https://h.example/a/b.git/info/lfs/locks");
        }
    }

    #[test]
    fn pushes_and_locks_are_recognized() {
        assert_eq!(classify(&Method::GET, "/a/info/refs", Some("service=git-receive-pack")), GitRequest::Push);
        assert_eq!(classify(&Method::POST, "/a/git-receive-pack", None), GitRequest::Push);
        assert_eq!(classify(&Method::GET, "/a/info/lfs/locks", Some("path=x")), GitRequest::Locks);
        assert_eq!(classify(&Method::POST, "/a/info/lfs/locks/verify", None), GitRequest::Locks);
    }

    #[test]
    fn hostile_paths_are_refused() {
        for path in [
            "/",
            "/.git",
            "/.git/info/refs",
            "/info/refs",
            "/../x",
            "/a/%2e%2e/b",
            "/a%00",
            "/-upload-pack=x",
            "/a/--exec=x",
            "/ext::sh",
            "/a%20/b",
            "/%20a",
            "/a%C2%A0b",
            "/a%0Ab",
            "/a;id",
            "/$(id)",
            "/a.git/b",
            "/a.git/.git",
            "/a.git.git",
            "/a.GIT",
            "/a?b",
            "/a:b",
            "/a\\b",
            "//host/x",
            "/a//b",
            "//",
            "//info/refs",
        ] {
            // A URI never carries `?` in its path, but nothing here relies on it.
            assert!(key(path).is_err(), "{path}: {:?}", key(path));
        }
    }

    #[test]
    fn a_request_of_git_is_no_repository_even_if_a_node_takes_its_path_for_a_key() {
        for name in ["org/repo/info/refs", "org/repo/git-upload-pack", "org/repo/info/lfs/objects/batch"] {
            assert!(matches!(check(&Key::new(name).unwrap()), Err(KeyError::Refused(_))), "{name}");
        }
        check(&Key::new("org/info").unwrap()).unwrap();
    }

    #[test]
    fn only_hosts_are_folded_to_lower_case() {
        let template = Origins::parse("https://{key}.git", &[], false).unwrap();
        assert_eq!(key_of("/GitHub.com/Org/Repo.git/info/refs", &template).unwrap().as_str(), "github.com/Org/Repo");
        for path in ["/me@github.com/a", "/github.com:81/a", "/github.com", "/localhost/a", "/127.0.0.1/a"] {
            assert!(key_of(path, &template).is_err(), "{path}");
        }
    }

    #[test]
    fn only_fetching_by_smart_http_is_served() {
        let get = &Method::GET;
        let post = &Method::POST;
        assert_eq!(classify(get, "/a/info/refs", Some("service=git-upload-pack")), GitRequest::Advertisement);
        assert_eq!(classify(post, "/a/git-upload-pack", None), GitRequest::UploadPack);
        assert_eq!(
            classify(get, "/host/info/lfs/info/refs", Some("service=git-upload-pack")),
            GitRequest::Advertisement
        );
        let object = format!("/a.git/info/lfs/objects/{}/7", "0a".repeat(32));
        assert_eq!(classify(post, "/a.git/info/lfs/objects/batch", None), GitRequest::Batch);
        assert_eq!(classify(get, &object, None), GitRequest::Object);
        for (method, path, status) in [
            (get, "/a/info/lfs/objects/batch", 404),
            (get, &object[..object.len() - 2], 404),
            (&Method::PUT, &object, 404),
        ] {
            let GitRequest::RefusedLfs(found, _) = classify(method, path, None) else { panic!("{path} is served") };
            assert_eq!(found.as_u16(), status, "{path}");
        }
        for (method, path, query, status) in [
            (get, "/a/info/refs", None, 403),
            (get, "/a/HEAD", None, 403),
            (get, "/a/git-upload-pack", None, 405),
            (get, "/a", None, 404),
            (get, "/a/info/refs", Some("service=sh"), 403),
        ] {
            let GitRequest::Refused(found, _) = classify(method, path, query) else { panic!("{path} is served") };
            assert_eq!(found.as_u16(), status, "{path}");
        }
    }
}
