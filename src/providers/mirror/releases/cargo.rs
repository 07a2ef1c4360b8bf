//! Crates. A refused version is yanked, so that a lock file gets as far as the download and its reason.

use serde_json::Value;

use super::scheme::{IndexFormat, Refused, Release, Versions, is_same_semver, parse_semver};
use crate::providers::mirror::{document::Editor, rewrite::json};

pub(in crate::providers::mirror) struct Cargo;

impl Versions for Cargo {
    fn version<'f>(&self, _package: &str, file: &'f str) -> Option<&'f str> {
        Some(file).filter(|file| !file.is_empty())
    }

    fn meanings(&self, typed: &str) -> Vec<String> {
        vec![typed.replacen(" v", "@", 1).replacen([' ', ':'], "@", 1)]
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

impl IndexFormat for Cargo {
    fn is_index(&self, package: &str, file: &str) -> bool {
        file.is_empty() && package != "config.json"
    }

    fn list(&self, text: &str, _package: &str) -> Result<Vec<Release>, String> {
        Ok(entries(text).map(|(_, version, _)| Release::named(&version)).collect())
    }

    fn filter(&self, editor: &mut Editor<'_>, _package: &str, refused: &Refused) -> Result<(), String> {
        for (line, _, mut entry) in entries(editor.text).filter(|(_, version, _)| refused.contains_key(version)) {
            entry["yanked"] = true.into();
            editor.replace(line, entry.to_string());
        }
        Ok(())
    }
}

fn entries(text: &str) -> impl Iterator<Item = (&str, String, Value)> {
    text.lines().filter_map(|line| {
        let entry: Value = json(line).ok()?;
        Some((line, entry["vers"].as_str()?.to_owned(), entry))
    })
}
