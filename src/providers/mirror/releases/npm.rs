//! npm packages. A refused version is omitted, and `latest` moves down to one that remains.

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};

use super::scheme::{IndexFormat, Refused, Release, Versions, is_same_semver, parse_semver, parse_time};
use crate::providers::{
    escape::escape,
    mirror::{document::Editor, rewrite::json},
};

pub(in crate::providers::mirror) const DIST_TAGS: &str = "@dist-tags";

type Fields<'a> = BTreeMap<String, &'a RawValue>;

pub(in crate::providers::mirror) struct Npm;

impl Versions for Npm {
    fn version<'f>(&self, package: &str, file: &'f str) -> Option<&'f str> {
        let Some(stem) = file.strip_suffix(".tgz") else { return parse_semver(file).map(|_| file) };
        stem.get(unscoped(package).len()..)?.strip_prefix('-')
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

    fn list(&self, text: &str, package: &str) -> Result<Vec<Release>, String> {
        let root: Fields<'_> = json(text)?;
        let times = object(&root, "time");
        let release = |version: String| Release {
            file: tarball(package, &version),
            published: times.get(&version).and_then(|time| parse_time(&string(time)?)),
            version,
        };
        Ok(object(&root, "versions").into_keys().map(release).collect())
    }

    fn filter(&self, editor: &mut Editor<'_>, package: &str, refused: &Refused) -> Result<(), String> {
        let root: Fields<'_> = json(editor.text)?;
        let is_allowed = |version: &String| !refused.contains_key(&tarball(package, version));
        for name in ["versions", "time"].into_iter().filter(|name| root.contains_key(*name)) {
            let mut kept = Vec::from_iter(object(&root, name).into_iter().filter(|(version, _)| is_allowed(version)));
            // Keeps the origin's order.
            kept.sort_by_key(|(_, value)| value.get().as_ptr());
            let kept = Vec::from_iter(kept.into_iter().map(|(name, value)| format!("{}:{value}", Value::from(name))));
            editor.replace(root[name].get(), format!("{{{}}}", kept.join(",")));
        }
        let Some(original) = root.get("dist-tags") else { return Ok(()) };
        let tags = object(&root, "dist-tags").into_iter().filter_map(|(tag, version)| match string(version)? {
            version if is_allowed(&version) => Some((tag, version)),
            version if tag == "latest" => {
                Some((tag, highest_below(&version, object(&root, "versions").into_keys().filter(is_allowed))?))
            }
            _ => None,
        });
        editor.replace(original.get(), Value::from_iter(tags).to_string());
        Ok(())
    }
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
