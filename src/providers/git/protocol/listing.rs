//! Collects the lines of `git ls-remote --symref`. Pure.

use super::{
    object::{ObjectId, split_once},
    ref_filter::RefFilter,
    references::{HEAD, Head, REFERENCES_BYTES_MAX, Reference, References, Tip},
};
use crate::provider::Scope;

/// Builds [`References`]. HEAD and the default branch are always included, because a clone has no files without them.
pub(crate) struct ListingBuilder<'a> {
    scope: &'a Scope,
    /// `None` for a mirror, all of whose references count.
    filter: Option<&'a RefFilter>,
    head: Option<Head>,
    head_id: Option<ObjectId>,
    records: Vec<u8>,
}

impl<'a> ListingBuilder<'a> {
    pub(crate) fn new(scope: &'a Scope, filter: Option<&'a RefFilter>) -> Self {
        Self { scope, filter, head: None, head_id: None, records: Vec::new() }
    }

    /// Adds a line. Returns the name of the reference, if it is kept.
    pub(crate) fn push<'l>(&mut self, line: &'l [u8]) -> Option<&'l [u8]> {
        let (value, name) = split_once(line.trim_ascii_end(), b'\t').filter(|(_, name)| !name.contains(&b'\n'))?;
        if name == HEAD.as_bytes() {
            self.head = self.head.take().or_else(|| Head::parse(value));
            self.head_id = ObjectId::parse(value);
            return None;
        }
        // A mirror stores other symbolic references as plain ones.
        ObjectId::parse(value).filter(|_| name.starts_with(b"refs/") && !self.is_full())?;
        if let Some(tag) = name.strip_suffix(b"^{}") {
            if self.records.ends_with(&[b" ", tag, b"\n"].concat()) {
                self.records.extend([b"^", value, b"\n"].concat());
            }
            return None;
        }
        (self.scope.covers(name) && !self.filter.is_some_and(|filter| filter.excludes(name))).then(|| {
            Reference { name, id: value, peeled: None }.write(&mut self.records);
            name
        })
    }

    /// Returns whether the limit is exceeded, so that the result would be incomplete.
    pub(crate) fn is_full(&self) -> bool {
        self.records.len() > REFERENCES_BYTES_MAX
    }

    pub(crate) fn finish(self) -> References {
        let listed = References::new(self.head_id.and(self.head), self.records.into());
        match listed.default_branch().filter(|_| listed.head_id().is_none()) {
            Some(branch) => listed.edited(&[(branch.to_vec(), self.head_id.map(Tip::from))].into()),
            None => listed,
        }
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    fn text(lines: &str) -> String {
        lines.replace("ID", &"1".repeat(40))
    }

    fn parse(lines: &str) -> References {
        let all = Scope::all();
        let mut builder = ListingBuilder::new(&all, None);
        for line in text(lines).lines() {
            builder.push(line.as_bytes());
        }
        builder.finish()
    }

    #[test]
    fn the_digest_is_the_one_that_stored_versions_were_derived_from() {
        let head = "ref: refs/a\tHEAD\nID\tHEAD\n";
        let tag = "ID\trefs/t\nID\trefs/t^{}\n";
        let unsorted = parse(&format!("{head}{tag}ref: refs/a\trefs/b\nID\trefs/b\n"));
        assert_eq!(unsorted.digest()[..], Sha256::digest(text(&format!("{head}ID\trefs/a\nID\trefs/b\n{tag}")))[..]);
    }

    #[test]
    fn head_is_detached_or_unborn_without_a_valid_branch() {
        assert!(matches!(parse("ref: --exec=x\tHEAD\nID\tHEAD\n").head, Some(Head::Detached(_))));
        assert_eq!(parse("ID\trefs/a\n").head, None);
    }
}
