//! Debian repositories, with suites or flat.
//!
//! An index must match the signed release file that the client has just read. So a request for `Packages.xz` is served from the
//! immutable key `Packages.xz/sha256:HEX`, with the hash that the cluster's release file lists.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use http::{HeaderValue, Response, header};

use crate::{
    key::Key,
    provider::{Body, MountError, UpdateError, digest::Digest},
    providers::mirror::{
        exchange::{ALWAYS_VALIDATE, Exchange, Reply},
        fetch::{Fetch, Fetched},
        format::Format,
        history::{Generation, HashedIndex, PartPaths},
        preset::{INDEX, Preset, file_name, segments},
        rules::Lifetime,
    },
    route_error::RouteError,
};

/// How the names of the indexes in a release file begin.
const INDEXES: [&str; 8] =
    ["Packages", "Sources", "Translation-", "Contents-", "Components-", "Commands-", "icons-", "Index"];
/// The most components of a suite's name, as in `stable/updates`.
const SUITE_DEPTH_MAX: usize = 3;
const GRACE: Duration = Duration::from_secs(30);
/// The extensions of an index, in the order in which apt tries them.
const COMPRESSIONS: [&str; 7] = [".xz", ".bz2", ".lzma", ".gz", ".lz4", ".zst", ""];

pub(super) struct Apt;

#[async_trait]
impl Preset for Apt {
    fn lifetime(&self, path: &str) -> Lifetime {
        let is_source = path.split('/').any(|name| name == "pool") && file_name(path).contains('_');
        match file_name(path) {
            // Nothing else ties a detached signature to its file.
            "Release" | "Release.gpg" => ALWAYS_VALIDATE,
            name if is_source || name.ends_with(".deb") || by_hash(path).or(listed(path).map(|it| it.1)).is_some() => {
                Lifetime::Forever
            }
            _ => INDEX,
        }
    }

    fn format(&self, path: &str) -> Format {
        match file_name(path) {
            "InRelease" | "Release" => Format::Text(check_release),
            name if INDEXES.iter().any(|index| name.starts_with(index)) => Format::NotHtml,
            _ => Format::by_extension(path),
        }
    }

    /// The indexes of all suites count as one name, because each publication removes some.
    fn family<'p>(&self, path: &'p str) -> &'p str {
        path.find("dists/").map_or(path, |at| &path[..at])
    }

    fn is_verbatim(&self, path: &str, lifetime: Lifetime) -> bool {
        lifetime == Lifetime::Forever && !path.contains(".diff/")
    }

    fn hashed_index(&self, path: &str) -> Option<&'static dyn HashedIndex> {
        matches!(file_name(path), "InRelease" | "Release").then_some(&Self)
    }

    fn is_generation(&self, path: &str) -> bool {
        listed(path).is_some() || by_hash(path).is_some()
    }

    fn streams(&self, path: &str) -> bool {
        listed(path).is_none()
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        match listed(fetch.path) {
            Some((path, digest)) => Ok(fetch.file(path).await?.verified(Some(digest))),
            None => Ok(fetch.file(fetch.path).await?.verified(by_hash(fetch.path))),
        }
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        if let Some((index, _)) = exchange.path.split_once(".diff/") {
            Box::pin(prefetch_whole(exchange, index)).await;
        }
        let name = file_name(exchange.path);
        if self.hashed_index(exchange.path).is_some() {
            return Box::pin(exchange.open_generation(exchange.key, &Self, &|| Box::pin(exchange.serve(exchange.key))))
                .await;
        }
        if name == "Release.gpg"
            && let Some(earlier) = Box::pin(earlier_signature(exchange)).await
        {
            return Ok(earlier);
        }
        if self.lifetime(exchange.path) == Lifetime::Forever || !INDEXES.iter().any(|index| name.starts_with(index)) {
            return exchange.serve(exchange.key).await;
        }
        // apt has just read the release file, which must not expire in between. Other tools may never request it.
        let lifetime = match exchange.policy.lifetime(exchange.key) {
            Lifetime::Fixed(max_age) | Lifetime::AtMost(max_age) => Lifetime::Fixed(max_age.saturating_add(GRACE)),
            other => other,
        };
        match serve_index(exchange, lifetime).await {
            // The origin may have published since the release file was stored.
            Err(MountError::Route(_)) => serve_index(exchange, ALWAYS_VALIDATE).await,
            reply => reply,
        }
    }
}

impl HashedIndex for Apt {
    /// Leaves out patches. They serve only clients that have an index, and those ignore an older release file.
    /// Leaves out empty indexes and their compressed forms, which apt never downloads.
    fn parts(&self, path: &str, index: &[u8]) -> PartPaths {
        let folder = &path[..path.len() - file_name(path).len()];
        let mut parts = PartPaths::new();
        let release = String::from_utf8_lossy(index);
        let empty = BTreeSet::from_iter(release.lines().filter_map(|line| Some(line.split_once(" 0 ")?.1.trim())));
        let is_empty =
            |name: &str| empty.contains(name) || name.rsplit_once('.').is_some_and(|(stem, _)| empty.contains(stem));
        for (name, digest) in entries(&release).filter(|(name, _)| !name.contains(".diff/") && !is_empty(name)) {
            let part = format!("{folder}{name}");
            parts
                .entry(name.to_owned())
                .or_default()
                .extend([format!("{part}/{digest}"), path_by_hash(&part, &digest)]);
        }
        parts
    }

    fn is_signed(&self) -> bool {
        true
    }

    fn signature(&self, path: &str) -> Option<String> {
        (file_name(path) == "Release").then(|| format!("{path}.gpg"))
    }

    fn expiry(&self, index: &[u8]) -> Option<SystemTime> {
        let date = str::from_utf8(index).ok()?.lines().find_map(|line| line.strip_prefix("Valid-Until:"))?;
        Some(chrono::DateTime::parse_from_rfc2822(&date.trim().replace("UTC", "GMT")).ok()?.into())
    }
}

async fn open_release(exchange: &Exchange<'_>, key: &Key, lifetime: Lifetime) -> Reply {
    Box::pin(exchange.open_generation(key, &Apt, &|| Box::pin(exchange.whole(key, lifetime)))).await
}

/// Returns the signature of the earlier `Release` that clients get, if they get one.
async fn earlier_signature(exchange: &Exchange<'_>) -> Option<Response<Body>> {
    let release = exchange.path.strip_suffix(".gpg").filter(|path| exchange.site.holds(path))?;
    let (mut head, _) =
        open_release(exchange, &exchange.site.key(release).ok()?, Lifetime::Forever).await.ok()?.into_parts();
    let signature = head.extensions.remove::<Generation>()?.signature?;
    Some(exchange.substitute(head, signature))
}

fn path_by_hash(index: &str, digest: &Digest) -> String {
    let folder = &index[..index.len() - file_name(index).len()];
    format!("{folder}by-hash/{}/{}", digest.algorithm.to_uppercase(), digest.hex)
}

/// Serves the version of an index that a release file within `lifetime` lists.
async fn serve_index(exchange: &Exchange<'_>, lifetime: Lifetime) -> Reply {
    let path = exchange.path;
    // An unsigned flat repository needs no release file.
    let Some((release, name)) = release_of(exchange, path, lifetime).await? else {
        return exchange.serve(exchange.key).await;
    };
    let digest = find(&release, name).ok_or_else(|| exchange.not_found())?;
    let mut response = exchange.serve(&exchange.site.key(&format!("{path}/{digest}"))?).await?;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

/// Fetches an index in the background while a client updates by its patches. In an outage, a new client needs all of it.
async fn prefetch_whole(exchange: &Exchange<'_>, index: &str) -> Option<()> {
    let (release, name) = release_of(exchange, index, Lifetime::Forever).await.ok()??;
    let (extension, digest) = COMPRESSIONS.iter().find_map(|it| Some((it, find(&release, &format!("{name}{it}"))?)))?;
    let path = match release.lines().any(|line| line.trim().eq_ignore_ascii_case("Acquire-By-Hash: yes")) {
        true => path_by_hash(index, &digest),
        false => format!("{index}{extension}/{digest}"),
    };
    exchange.site.prefetch(vec![vec![path]]);
    Some(())
}

/// Returns the release file that covers the index at `path`, and the name of the index in it.
async fn release_of<'p>(
    exchange: &Exchange<'_>,
    path: &'p str,
    lifetime: Lifetime,
) -> Result<Option<(String, &'p str)>, MountError> {
    let mut releases = Vec::new();
    for (folder, name) in release_folders(path) {
        for file in ["InRelease", "Release"] {
            releases.push((exchange.site.key(&format!("{folder}{file}"))?, name));
        }
    }
    // During an outage, the absence of the others cannot be confirmed.
    releases.sort_by_cached_key(|(key, _)| !exchange.cluster.is_held(key));
    for (key, name) in releases {
        let release = match open_release(exchange, &key, lifetime).await {
            Err(MountError::Route(RouteError::NotFound { .. } | RouteError::Forbidden { .. })) => continue,
            release => release?,
        };
        let text = match release.extensions().get::<Generation>() {
            Some(earlier) => String::from_utf8_lossy(&earlier.index).into_owned(),
            None => exchange.text_of(release).await?.into_body(),
        };
        return Ok(Some((text, name)));
    }
    Ok(None)
}

/// Splits the path of an index at each folder that may have its release file.
fn release_folders(path: &str) -> Vec<(&str, &str)> {
    let Some(suite) = format!("/{path}").find("/dists/").map(|at| at + "dists/".len()) else {
        return vec![path.split_at(path.len() - file_name(path).len())];
    };
    path[suite..].match_indices('/').take(SUITE_DEPTH_MAX).map(|(at, _)| path.split_at(suite + at + 1)).collect()
}

/// Returns the strongest hash that a release file lists for `name`.
pub(in crate::providers::mirror) fn find(release: &str, name: &str) -> Option<Digest> {
    entries(release).filter(|(file, _)| *file == name).map(|(_, digest)| digest).max_by_key(|digest| digest.hex.len())
}

/// Iterates over the names and hashes in a release file.
fn entries(release: &str) -> impl Iterator<Item = (&str, Digest)> {
    let mut field = "";
    release.lines().filter_map(move |line| {
        if !line.starts_with([' ', '\t']) {
            field = line.trim_end().trim_end_matches(':');
        }
        let mut words = line.split_ascii_whitespace();
        let digest = Digest::new(field.trim_end_matches("Sum"), words.next()?)?;
        Some((words.nth(1)?.trim_start_matches("./"), digest))
    })
}

fn check_release(text: &str) -> Result<(), String> {
    const FIELDS: [&str; 8] = ["Origin", "Suite", "Codename", "Archive", "Component", "MD5Sum", "SHA256", "SHA512"];
    if text.starts_with("-----BEGIN PGP SIGNED") && !text.contains("-----END PGP SIGNATURE-----") {
        return Err("the release file ends before its signature".to_owned());
    }
    let mut names = text.lines().filter_map(|line| Some(line.split_once(':')?.0));
    let is_release = names.any(|name| FIELDS.iter().any(|field| field.eq_ignore_ascii_case(name)));
    if is_release { Ok(()) } else { Err("it is not a release file".to_owned()) }
}

fn listed(path: &str) -> Option<(&str, Digest)> {
    path.rsplit_once('/').and_then(|(index, digest)| Some((index, Digest::parse(digest)?)))
}

fn by_hash(path: &str) -> Option<Digest> {
    let [.., "by-hash", algorithm, hex] = segments(path)[..] else { return None };
    Digest::new(algorithm.trim_end_matches("Sum"), hex)
}
