//! The version of the installed git, and the features that depend on it. Pure.

use std::fmt;

/// Optional features, with the first version that has each.
const FEATURES: [(GitVersion, &str); 3] = [
    (GitVersion(2, 36), "fsync of references (a power failure can damage a mirror)"),
    (GitVersion(2, 37), "address pinning (DNS rebinding can point the host in a key at a private address)"),
    (GitVersion(2, 37), "cruft packs (unreachable objects are never deleted)"),
];

/// The major and minor version of a git program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GitVersion(u32, u32);

impl GitVersion {
    /// The oldest supported version. Older ones ignore `GIT_CONFIG_GLOBAL`, and with it all of the node's settings.
    pub const MINIMUM: Self = Self(2, 32);
    /// The oldest version without [missing features](Self::missing_features).
    pub const RECOMMENDED: Self = Self(2, 37);

    /// Parses the output of `git --version`.
    #[must_use]
    pub fn parse(output: &str) -> Option<Self> {
        let (_, version) = output.split_once("git version ")?;
        let mut numbers = version.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse().ok());
        Some(Self(numbers.next()?, numbers.next()?))
    }

    /// Describes each feature that this version lacks, with the consequence.
    #[must_use]
    pub fn missing_features(self) -> Vec<&'static str> {
        FEATURES.iter().filter(|(since, _)| self < *since).map(|(_, feature)| *feature).collect()
    }
}

impl fmt::Display for GitVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_as_numbers_and_ignore_vendor_suffixes() {
        for (version, missing) in [("2.9.5", 3), ("2.36.0.rc1", 2), ("2.37.1 (Apple Git-137)", 0), ("3.0-rc0", 0)] {
            let parsed = GitVersion::parse(&format!("git version {version}\n")).unwrap();
            assert_eq!(parsed.missing_features().len(), missing, "{version}");
        }
        assert_eq!(GitVersion::parse("usage: git"), None);
    }
}
