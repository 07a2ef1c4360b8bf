//! The kinds whose versions are only recognized in paths.

use super::scheme::{Versions, is_same_semver, parse_semver};

/// Images and models, whose keys are `REPOSITORY/@SECTION/REFERENCE`.
pub(in crate::providers::mirror) struct Sections;

impl Versions for Sections {
    fn version<'f>(&self, _package: &str, file: &'f str) -> Option<&'f str> {
        file.split('/').nth(1)
    }

    fn is_version(&self, text: &str) -> bool {
        !text.is_empty() && text.strip_prefix("sha256:").is_none_or(|hex| hex.len() == 64)
    }

    /// A commit may be abbreviated.
    fn covers(&self, ruled: &str, version: &str) -> bool {
        ruled.len() >= 7
            && version.len() == 40
            && version.starts_with(ruled)
            && version.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

pub(in crate::providers::mirror) struct Go;

impl Versions for Go {
    fn version<'f>(&self, _package: &str, file: &'f str) -> Option<&'f str> {
        Some(file.strip_prefix("@v/")?.rsplit_once('.')?.0)
    }

    fn package(&self, typed: &str) -> String {
        typed
            .chars()
            .flat_map(|letter| {
                letter.is_ascii_uppercase().then_some('!').into_iter().chain([letter.to_ascii_lowercase()])
            })
            .collect()
    }

    fn is_version(&self, text: &str) -> bool {
        parse_semver(text).is_some()
    }

    fn covers(&self, ruled: &str, version: &str) -> bool {
        is_same_semver(ruled, version)
    }
}

pub(in crate::providers::mirror) struct Maven;

impl Versions for Maven {
    fn version<'f>(&self, _package: &str, file: &'f str) -> Option<&'f str> {
        Some(file.split_once('/')?.0)
    }
}
