//! Decides which of an origin's references are mirrored. Pure.

/// The namespace of the references that keep objects fetched by id. Peers see it; clients do not.
pub(crate) const HIDDEN_REFS: &str = "refs/datad-gossip/";

/// The reference prefixes that are not taken from origins. [`HIDDEN_REFS`] is always among them.
#[derive(Debug, Clone, Default)]
pub(crate) struct RefFilter {
    configured: Vec<String>,
}

impl RefFilter {
    /// Excludes the references that start with `prefix`. A trailing `*` is ignored.
    ///
    /// # Errors
    /// No valid reference name starts with `prefix` (git-check-ref-format(1)), or all do.
    pub(crate) fn exclude(&mut self, prefix: &str) -> Result<(), &'static str> {
        let prefix = prefix.strip_suffix('*').unwrap_or(prefix);
        if prefix.strip_prefix("refs/").is_none_or(str::is_empty) {
            return Err("expected a prefix below refs/, such as refs/pull/");
        }
        if prefix.contains(|c: char| c.is_control() || " ~^:?*[\\".contains(c))
            || ["..", "//", "/.", "@{", ".lock/"].iter().any(|sequence| prefix.contains(sequence))
        {
            return Err("it contains characters that git does not allow in a reference name");
        }
        self.configured.push(prefix.to_owned());
        Ok(())
    }

    /// Returns whether the operator has excluded anything.
    pub(crate) fn is_configured(&self) -> bool {
        !self.configured.is_empty()
    }

    pub(crate) fn excludes(&self, name: &[u8]) -> bool {
        self.prefixes().any(|prefix| name.starts_with(prefix.as_bytes()))
    }

    /// Returns whether some name that starts with `start` is excluded.
    pub(crate) fn excludes_some(&self, start: &str) -> bool {
        self.prefixes().any(|prefix| prefix.starts_with(start) || start.starts_with(prefix))
    }

    fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.configured.iter().map(String::as_str).chain([HIDDEN_REFS])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prefixes_of_valid_names_are_accepted() {
        let mut filter = RefFilter::default();
        for invalid in ["", "pull/", "refs/", "refs/*", "refs/*/head", "refs/a b", "refs/a:b", "refs//a", "refs/../a"] {
            assert!(filter.exclude(invalid).is_err(), "{invalid}");
        }
        filter.exclude("refs/pull/*").unwrap();
        assert!(filter.excludes(b"refs/pull/1/head") && !filter.excludes(b"refs/pulley"));
    }
}
