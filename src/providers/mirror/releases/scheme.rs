//! What deny rules, the minimum age and steering need to know about an ecosystem.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use crate::{provider::deny::split_version, providers::mirror::document::Editor};

/// A file that an index lists.
#[derive(Debug, Clone)]
pub(in crate::providers::mirror) struct Release {
    /// Its key below the package.
    pub(in crate::providers::mirror) file: String,
    pub(in crate::providers::mirror) version: String,
    pub(in crate::providers::mirror) published: Option<SystemTime>,
    /// `None` if resolvers do not choose it by themselves, because it is yanked or above `latest`.
    pub(in crate::providers::mirror) rank: Option<Rank>,
}

impl Release {
    /// Returns a release of which only the version is known.
    pub(super) fn named(version: &str) -> Self {
        Self { file: version.to_owned(), version: version.to_owned(), published: None, rank: None }
    }
}

/// The place of a version among those of its package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::providers::mirror) struct Rank {
    /// The number of lower versions.
    pub(in crate::providers::mirror) position: usize,
    pub(in crate::providers::mirror) is_stable: bool,
}

/// Ranks the releases that come with a parsed version.
pub(super) fn ranked<V: Ord + Clone>(
    releases: Vec<(Release, Option<V>)>,
    is_stable: impl Fn(&V) -> bool,
) -> Vec<Release> {
    let mut order = Vec::from_iter(releases.iter().filter_map(|(_, version)| version.clone()));
    order.sort_unstable();
    order.dedup();
    let rank =
        |version: V| Rank { position: order.partition_point(|other| *other < version), is_stable: is_stable(&version) };
    releases.into_iter().map(|(release, version)| Release { rank: version.map(rank), ..release }).collect()
}

/// Why a release is not served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::providers::mirror) enum Refusal {
    /// With the message for clients.
    Denied(String),
    /// With the time at which it will be allowed.
    TooYoung(SystemTime),
    Undated,
    /// It stays listed, but resolvers should avoid it during an outage.
    NotHeld,
}

pub(in crate::providers::mirror) const NOT_HELD: &str = "this cache does not hold it, and cannot reach the origin";

/// The refused releases of one package, by file.
pub(in crate::providers::mirror) type Refused = BTreeMap<String, Refusal>;

/// An ecosystem's names for packages and versions.
pub(in crate::providers::mirror) trait Versions: Sync {
    /// Returns the version in the key that is `file` below `package`.
    fn version<'f>(&self, _package: &str, _file: &'f str) -> Option<&'f str> {
        None
    }

    /// Returns the packages and the version of the file at `path`, in a kind whose keys have no package.
    fn in_file_name(&self, _path: &str) -> Option<(Vec<String>, String)> {
        None
    }

    /// Returns whether resolvers need `file` even if they select another version, so that a rule for its version lets it through.
    fn is_descriptor(&self, _file: &str) -> bool {
        false
    }

    /// Returns whether a request for this `file` of a version is no download of it.
    fn is_metadata(&self, file: &str) -> bool {
        self.is_descriptor(file)
    }

    /// Turns the notations of advisories and clients into `PACKAGE@VERSION`. The result is not empty.
    fn meanings(&self, typed: &str) -> Vec<String> {
        vec![typed.to_owned()]
    }

    /// Returns false if no key can have the characters of `rule`.
    fn can_match(&self, rule: &str) -> bool {
        is_plain(rule)
    }

    /// Spells a package, or a pattern for packages, as keys do.
    fn package(&self, typed: &str) -> String {
        typed.to_owned()
    }

    /// Returns whether `text` is one exact version.
    fn is_version(&self, text: &str) -> bool {
        !text.is_empty()
    }

    /// Returns whether a rule for `ruled` applies to `version`, although their texts differ.
    fn covers(&self, _ruled: &str, _version: &str) -> bool {
        false
    }

    fn index(&self) -> Option<&dyn IndexFormat> {
        None
    }
}

/// An index from which releases can be withdrawn.
pub(in crate::providers::mirror) trait IndexFormat: Sync {
    /// Returns whether `file` below `package` lists releases. It is empty for the package's own key.
    fn is_index(&self, package: &str, file: &str) -> bool;

    /// Returns the media type of the variant with publication times, unless that is the default form.
    fn dated_variant(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether resolvers can be led to other versions without the loss of an entry.
    fn can_steer(&self) -> bool {
        false
    }

    /// Returns the index below the package from which the mutable `file` can be computed.
    fn source_of(&self, _package: &str, _file: &str) -> Option<&'static str> {
        None
    }

    /// Computes such a file.
    fn derive(&self, _index: &[u8], _file: &str) -> Option<String> {
        None
    }

    fn list(&self, text: &str, package: &str) -> Result<Vec<Release>, String>;

    /// Omits or yanks releases.
    fn filter(&self, editor: &mut Editor<'_>, package: &str, refused: &Refused) -> Result<(), String>;
}

/// Normalizes the package of a rule below its mirror, and checks its version.
pub(in crate::providers::mirror) fn normalize_rule(
    versions: Option<&dyn Versions>,
    rule: &str,
) -> Result<String, String> {
    const EXPECTED: &str = "expected PACKAGE@VERSION with an exact version, or a pattern such as 1.2.*";
    let Some(versions) = versions else { return Ok(rule.to_owned()) };
    match split_version(rule) {
        _ if rule.contains(['<', '>', '^']) || rule.contains("==") || rule.contains("~=") => {
            Err(format!("`{rule}` is a requirement; {EXPECTED}"))
        }
        _ if !versions.can_match(rule) => Err(format!("`{rule}` can never match; {EXPECTED}")),
        None => Ok(versions.package(rule)),
        Some((package, version)) if version.contains(['*', '?']) || versions.is_version(version) => {
            // In `IMAGE:TAG@DIGEST`, only the digest counts.
            Ok(versions.package(split_version(package).map_or(package, |(image, _)| image)) + &rule[package.len()..])
        }
        Some((_, version)) => Err(format!("`{version}` is not a version; {EXPECTED}")),
    }
}

/// Returns whether `rule` lacks the characters that separate or quote the columns of an advisory.
pub(super) fn is_plain(rule: &str) -> bool {
    // A variant's key ends with a query or a header.
    let name = rule.split("/%").next().unwrap_or(rule);
    let package = split_version(name).map_or(name, |(package, _)| package);
    !name.contains(char::is_whitespace) && !name.contains([',', ';', '|', '"', '`']) && !package.contains('=')
}

/// Parses a publication time. One without an offset is in UTC.
pub(super) fn parse_time(text: &str) -> Option<SystemTime> {
    let parse = chrono::DateTime::parse_from_rfc3339;
    let seconds = parse(text).or_else(|_| parse(&format!("{text}Z"))).ok()?.timestamp();
    Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.try_into().ok()?))
}

pub(super) fn parse_semver(text: &str) -> Option<semver::Version> {
    text.trim_start_matches(['v', '=']).parse().ok()
}

/// Compares semantic versions without their build metadata.
pub(super) fn is_same_semver(one: &str, other: &str) -> bool {
    parse_semver(one).zip(parse_semver(other)).is_some_and(|(one, other)| one.cmp_precedence(&other).is_eq())
}
