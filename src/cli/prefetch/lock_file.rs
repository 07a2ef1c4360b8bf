//! Reads `package-lock.json`, `uv.lock` and `Cargo.lock`. The format is recognized by the content. Pure.

use super::{platform::Platforms, unsupported::ADVICE};
use std::collections::BTreeSet;

use anyhow::Context;
use base64::{Engine, prelude::BASE64_STANDARD};
use ring::digest;
use serde_json::Value;

/// A package in a lock file.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Locked {
    pub(super) name: String,
    pub(super) version: String,
    pub(super) ecosystem: Ecosystem,
    /// The URL of its registry. It is only compared, never contacted.
    pub(super) registry: Option<String>,
    pub(super) files: Vec<LockedFile>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ecosystem {
    Npm,
    Pypi,
    Cargo,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LockedFile {
    /// The last component of its URL, decoded.
    pub(super) name: String,
    /// `ALGORITHM:HEX`, or Subresource Integrity.
    hashes: String,
}

impl Locked {
    /// Returns whether npm takes it from whichever registry is configured.
    pub(super) fn is_unresolved(&self) -> bool {
        self.ecosystem == Ecosystem::Npm
            && self.files[0].name.is_empty()
            && self.version.parse::<semver::Version>().is_ok()
    }
}

impl Ecosystem {
    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Npm => "npm",
            Self::Pypi => "pypi",
            Self::Cargo => "cargo",
        }
    }
}

impl LockedFile {
    fn new(url: &str, hashes: &Value) -> Self {
        Self { name: file_name(url), hashes: text_of(hashes) }
    }

    /// Returns the strongest of its algorithms, and the hashes of which one must match.
    pub(super) fn expected(&self) -> Option<(&'static digest::Algorithm, Vec<Vec<u8>>)> {
        let algorithms = [
            ("sha512", &digest::SHA512),
            ("sha384", &digest::SHA384),
            ("sha256", &digest::SHA256),
            ("sha1", &digest::SHA1_FOR_LEGACY_USE_ONLY),
        ];
        algorithms.into_iter().find_map(|(name, algorithm)| {
            let decode = |hash: &str| match hash.split('?').next()?.strip_prefix(name)?.split_at_checked(1)? {
                ("-", encoded) => Some(BASE64_STANDARD.decode(encoded).unwrap_or_default()),
                (_, encoded) => Some(hex::decode(encoded).unwrap_or_default()),
            };
            let hashes = Vec::from_iter(self.hashes.split_whitespace().filter_map(decode));
            (!hashes.is_empty()).then_some((algorithm, hashes))
        })
    }
}

/// Returns the packages of a lock file without those of the project itself, or `None` for a plain list.
pub(super) fn parse(text: &str, platforms: &[String]) -> anyhow::Result<Option<BTreeSet<Locked>>> {
    let has_line = |start: &str| text.lines().any(|line| line.starts_with(start));
    let mut found = BTreeSet::new();
    if text.trim_start().strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with(['"', '}'])) {
        let root: Value = serde_json::from_str(text).context("invalid JSON")?;
        root.get("lockfileVersion").context(ADVICE)?;
        read_npm(root.get("packages").unwrap_or(&root["dependencies"]), &Platforms::parse(platforms)?, &mut found);
    } else if ["# yarn lockfile", "__metadata:", "lockfileVersion:", "content-hash =", "lock-version ="]
        .into_iter()
        .any(has_line)
    {
        anyhow::bail!(ADVICE);
    } else if has_line("requires-python =") || has_line("source = {") {
        let root: Value = toml::from_str(text).context("invalid uv.lock")?;
        anyhow::ensure!(root["version"] == 1, "expected a uv.lock of version 1");
        let platforms = Platforms::parse(platforms)?;
        found.extend(root["package"].as_array().into_iter().flatten().filter_map(|it| read_uv(it, &platforms)));
    } else if has_line("[[package]]") {
        found.extend(
            text.parse::<cargo_lock::Lockfile>()
                .context("invalid Cargo.lock")?
                .packages
                .into_iter()
                .filter_map(read_cargo),
        );
    } else {
        return Ok(None);
    }
    Ok(Some(found))
}

/// Reads `packages` of versions 2 and 3, or the nested `dependencies` of version 1.
fn read_npm(entries: &Value, platforms: &Platforms, found: &mut BTreeSet<Locked>) {
    let has_folders =
        entries.as_object().is_some_and(|all| all.keys().any(|path| path.is_empty() || path.contains("node_modules/")));
    for (path, entry) in entries.as_object().into_iter().flatten().filter(|(_, entry)| entry.is_object()) {
        read_npm(&entry["dependencies"], platforms, found);
        if has_folders && !path.contains("node_modules/")
            || !platforms.use_npm_entry(entry)
            || ["link", "inBundle", "bundled"].iter().any(|flag| entry[flag] == true)
        {
            continue;
        }
        let version = text_of(&entry["version"]);
        let url = text_of(&entry["resolved"]).replace("%2f", "/").replace("%2F", "/").replace("%40", "@");
        let alias = version.strip_prefix("npm:").and_then(|alias| alias.rsplit_once('@'));
        let (name, version) =
            alias.unwrap_or((entry["name"].as_str().or(path.rsplit("node_modules/").next()).unwrap_or(path), &version));
        // GitHub's registry has the second form.
        let registry = [format!("/{name}/-/"), format!("/download/{name}/"), format!("/{name}/")]
            .iter()
            .find_map(|mark| Some(url.split_once(mark)?.0.to_owned()));
        let files = vec![LockedFile::new(&url, &entry["integrity"])];
        found.insert(Locked {
            name: name.to_owned(),
            version: version.to_owned(),
            ecosystem: Ecosystem::Npm,
            registry,
            files,
        });
    }
}

fn read_uv(package: &Value, platforms: &Platforms) -> Option<Locked> {
    let source = &package["source"];
    let locked = |file: &Value| LockedFile::new(&text_of(&file["url"]), &file["hash"]);
    let mut files = Vec::from_iter(package["wheels"].as_array().into_iter().flatten().map(locked));
    files.retain(|wheel| platforms.use_wheel(&wheel.name));
    if platforms.need_source(&Vec::from_iter(files.iter().map(|wheel| &*wheel.name))) {
        files.extend(package.get("sdist").map(locked));
    }
    source.get("virtual").or(source.get("editable")).is_none().then(|| Locked {
        name: text_of(&package["name"]),
        version: text_of(&package["version"]),
        ecosystem: Ecosystem::Pypi,
        registry: source["registry"].as_str().map(str::to_owned),
        files,
    })
}

fn read_cargo(package: cargo_lock::Package) -> Option<Locked> {
    let source = package.source?;
    let name = package.name.to_string();
    let hashes = package.checksum.map(|checksum| format!("sha256:{checksum}")).unwrap_or_default();
    let registry = source.is_registry().then(|| source.url().to_string());
    let files = vec![LockedFile { name: name.clone(), hashes }];
    Some(Locked { name, version: package.version.to_string(), ecosystem: Ecosystem::Cargo, registry, files })
}

pub(super) fn file_name(url: &str) -> String {
    let name = url.split(['?', '#']).next().and_then(|path| path.rsplit('/').next());
    percent_encoding::percent_decode_str(name.unwrap_or_default()).decode_utf8_lossy().into_owned()
}

fn text_of(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> anyhow::Result<Option<BTreeSet<Locked>>> {
        super::parse(text, &[])
    }

    #[test]
    fn npm_aliases_nesting_and_workspaces_are_read_in_both_layouts() {
        let resolved = r#""resolved": "https://r.example/x/@s/real/-/real-1.0.0.tgz?token=t""#;
        let old = format!(
            r#""dependencies": {{"a": {{"bundled": true, "dependencies": {{"b": {{"version": "npm:@s/real@1.0.0", {resolved}}}}}}}}}"#
        );
        let new = format!(
            r#""packages": {{"": {{}}, "app": {{}}, "node_modules/app": {{"link": true}},
            "app/node_modules/b": {{"name": "@s/real", "version": "1.0.0", "dependencies": {{"c": "1"}}, {resolved}}}}}"#
        );
        for entries in [old, new] {
            let found = parse(&format!(r#"{{"lockfileVersion": 1, {entries}}}"#)).unwrap().unwrap();
            let found = Vec::from_iter(
                found.iter().map(|it| [&it.name, &it.version, it.registry.as_ref().unwrap(), &it.files[0].name]),
            );
            assert_eq!(found, [["@s/real", "1.0.0", "https://r.example/x", "real-1.0.0.tgz"]]);
        }
    }

    #[test]
    fn other_manifests_are_not_taken_for_lists_of_keys() {
        for text in
            ["{\"name\": \"app\"}", "# yarn lockfile v1\n", "lockfileVersion: '9.0'\n", "[[package]]\n<<<<<<< HEAD\n"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
