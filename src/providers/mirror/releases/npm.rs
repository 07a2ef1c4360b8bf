//! npm packages. A refused version is omitted, and `latest` moves down to one that remains.
//!
//! In a steered index, `latest` moves to a held version. For ranges below it, versions that are not held are deprecated, which resolvers avoid.

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};

use super::scheme::{
    IndexFormat, NOT_HELD, Refusal, Refused, Release, Versions, is_same_semver, parse_semver, parse_time, ranked,
};
use crate::providers::{
    escape::escape,
    mirror::{document::Editor, rewrite::json},
};
use crate::util::json::canonical;

pub(in crate::providers::mirror) const DIST_TAGS: &str = "@dist-tags";

type Fields<'a> = BTreeMap<String, &'a RawValue>;

pub(in crate::providers::mirror) struct Npm;

impl Versions for Npm {
    fn version<'f>(&self, package: &str, file: &'f str) -> Option<&'f str> {
        let Some(stem) = file.strip_suffix(".tgz") else { return parse_semver(file).map(|_| file) };
        stem.get(unscoped(package).len()..)?.strip_prefix('-')
    }

    fn is_metadata(&self, file: &str) -> bool {
        !file.ends_with(".tgz")
    }

    fn package(&self, typed: &str) -> String {
        typed.replace("%2f", "/").replace("%2F", "/")
    }

    fn is_version(&self, text: &str) -> bool {
        parse_semver(text).is_some()
    }

    fn covers(&self, ruled: &str, version: &str) -> bool {
        is_same_semver(ruled, version)
    }

    fn index(&self) -> Option<&dyn IndexFormat> {
        Some(self)
    }
}

impl IndexFormat for Npm {
    fn is_index(&self, _package: &str, file: &str) -> bool {
        file.is_empty()
    }

    fn can_steer(&self) -> bool {
        true
    }

    fn source_of(&self, package: &str, file: &str) -> Option<&'static str> {
        let is_tag = !file.is_empty() && !file.starts_with('@') && self.version(package, file).is_none();
        (is_tag || file == DIST_TAGS).then_some("")
    }

    fn derive(&self, index: &[u8], file: &str) -> Option<String> {
        by_tag(index, file)
    }

    fn list(&self, text: &str, package: &str) -> Result<Vec<Release>, String> {
        let root: Fields<'_> = json(text)?;
        let times = object(&root, "time");
        let release = |version: String| Release {
            file: tarball(package, &version),
            published: times.get(&version).and_then(|time| parse_time(&string(time)?)),
            version,
            rank: None,
        };
        let latest = object(&root, "dist-tags").get("latest").and_then(|latest| parse_semver(&string(latest)?));
        let releases = object(&root, "versions").into_keys().map(|version| {
            let parsed = parse_semver(&version).filter(|parsed| Some(parsed) <= latest.as_ref());
            (release(version), parsed)
        });
        Ok(ranked(releases.collect(), |version| version.pre.is_empty()))
    }

    fn filter(&self, editor: &mut Editor<'_>, package: &str, refused: &Refused) -> Result<(), String> {
        let root: Fields<'_> = json(editor.text)?;
        let refusal = |version: &String| refused.get(&tarball(package, version));
        let is_allowed = |version: &String| matches!(refusal(version), None | Some(Refusal::NotHeld));
        let tags = object(&root, "dist-tags").into_iter().filter_map(|(tag, version)| match string(version)? {
            version if tag == "latest" && refusal(&version).is_some() => {
                let others = object(&root, "versions").into_keys().filter(|other| refusal(other).is_none());
                Some((tag, highest_below(&version, others)?))
            }
            version => is_allowed(&version).then_some((tag, version)),
        });
        let tags = Value::from_iter(tags);
        let latest = tags["latest"].as_str().and_then(parse_semver);
        // `time` stays whole: pnpm refuses to replace a locked version whose time it cannot find.
        if let Some(original) = root.get("versions") {
            let mut kept =
                Vec::from_iter(object(&root, "versions").into_iter().filter(|(version, _)| is_allowed(version)));
            // Keeps the origin's order.
            kept.sort_by_key(|(_, value)| value.get().as_ptr());
            let mut entries = Vec::new();
            for (version, value) in kept {
                let changed = if refusal(&version).is_some() && parse_semver(&version) < latest {
                    deprecated(value)
                } else {
                    None
                };
                entries.push(format!("{}:{}", Value::from(version), changed.as_deref().unwrap_or(value.get())));
            }
            editor.replace(original.get(), format!("{{{}}}", entries.join(",")));
        }
        if let Some(original) = root.get("dist-tags") {
            editor.replace(original.get(), canonical(tags));
        }
        Ok(())
    }
}

/// Returns `None` for anything but the entry of a version.
fn deprecated(entry: &RawValue) -> Option<String> {
    let mut fields: serde_json::Map<_, _> = json(entry.get()).ok()?;
    fields.entry("deprecated").or_insert(NOT_HELD.into());
    Some(canonical(Value::Object(fields)))
}

/// Prefers stable versions. A prerelease only replaces another prerelease.
fn highest_below(latest: &str, versions: impl Iterator<Item = String>) -> Option<String> {
    let latest = parse_semver(latest)?;
    let parsed = versions.filter_map(|text| parse_semver(&text).map(|version| (version.pre.is_empty(), version, text)));
    parsed
        .filter(|(is_stable, version, _)| *version <= latest && (*is_stable || !latest.pre.is_empty()))
        .max()
        .map(|(.., text)| text)
}

/// Extracts the tags, or the version that a tag names, from the metadata of a package.
pub(in crate::providers::mirror) fn by_tag(metadata: &[u8], tag: &str) -> Option<String> {
    let root: Fields<'_> = serde_json::from_slice(metadata).ok()?;
    match tag {
        DIST_TAGS => Some(root.get("dist-tags")?.to_string()),
        _ => Some(object(&root, "versions").get(&string(object(&root, "dist-tags").get(tag)?)?)?.to_string()),
    }
}

/// Returns the conventional file name of a version.
pub(in crate::providers::mirror) fn tarball(package: &str, version: &str) -> String {
    format!("{}-{}.tgz", unscoped(package), escape(version))
}

fn unscoped(package: &str) -> &str {
    package.rsplit('/').next().unwrap_or(package)
}

fn object<'a>(fields: &Fields<'a>, name: &str) -> Fields<'a> {
    fields.get(name).and_then(|value| json(value.get()).ok()).unwrap_or_default()
}

fn string(value: &RawValue) -> Option<String> {
    json(value.get()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_moves_to_the_highest_stable_version_below_it() {
        let below = |latest, all: &str| highest_below(latest, all.split(' ').map(str::to_owned));
        assert_eq!(below("1.11.0", "1.9.0 1.10.0 1.11.0-rc.1 2.0.0").unwrap(), "1.10.0");
        assert_eq!(below("1.0.0-b", "1.0.0-a 2.0.0").unwrap(), "1.0.0-a");
        assert_eq!(below("1.0.0", "1.0.0-a 2.0.0"), None);
    }
}
