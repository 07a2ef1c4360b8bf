//! Summarizes the output of `git ls-remote --symref` line by line, so that repositories with millions of references
//! can be compared without holding them in memory. Pure.

use sha2::{Digest, Sha256};

use super::{
    ref_filter::{HIDDEN_REFS, RefFilter},
    references::Format,
};

/// The kind of repository that is listed or fetched from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// Its excluded references are ignored.
    Origin,
    /// A mirror on this node or a peer. All its references count, so that replicas are identical.
    Mirror,
}

/// The target of HEAD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Head<'a> {
    Branch(&'a str),
    Detached(&'a str),
}

/// A summary of a repository's references.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    /// A hash of the lines in order. Stored versions are derived from it, so its definition must not change.
    pub(crate) digest: [u8; 32],
    /// The sum of the hashes of the mirrored references. Unlike the digest, it does not depend on how a server sorts
    /// references or whether it peels tags.
    fingerprint: u128,
    head_branch: Option<String>,
    pub(crate) head_id: Option<String>,
    /// `None` if there are no references.
    pub(crate) format: Option<Format>,
    /// A mirror's references below [`HIDDEN_REFS`].
    pub(crate) hidden: Vec<String>,
    /// A mirror's references that were fetched before their prefix was excluded. Names need not be UTF-8.
    pub(crate) excluded: Vec<Vec<u8>>,
}

impl Listing {
    /// Returns `None` if HEAD is unborn.
    pub(crate) fn head(&self) -> Option<Head<'_>> {
        self.head_branch.as_deref().map(Head::Branch).or(self.head_id.as_deref().map(Head::Detached))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.format.is_none()
    }

    /// Returns whether a fetch from the repository with the listing `theirs` would change nothing in this mirror.
    pub(crate) fn matches(&self, theirs: &Self, source: Source) -> bool {
        match source {
            Source::Mirror => self.digest == theirs.digest,
            // The target of an unborn HEAD is not listed, so a mirror cannot follow it.
            Source::Origin => {
                self.fingerprint == theirs.fingerprint && theirs.head().is_none_or(|head| self.head() == Some(head))
            }
        }
    }
}

/// Builds a [`Listing`].
pub(crate) struct ListingBuilder<'a> {
    filter: &'a RefFilter,
    source: Source,
    digest: Sha256,
    listing: Listing,
}

impl<'a> ListingBuilder<'a> {
    pub(crate) fn new(filter: &'a RefFilter, source: Source) -> Self {
        Self { filter, source, digest: Sha256::new(), listing: Listing::default() }
    }

    /// Adds a line, including its newline. Returns whether the line is meant for clients.
    pub(crate) fn push(&mut self, line: &[u8]) -> bool {
        let mut columns = line.trim_ascii_end().splitn(2, |byte| *byte == b'\t');
        let (Some(value), Some(name)) = (columns.next(), columns.next()) else { return false };
        let (value, listing) = (String::from_utf8_lossy(value), &mut self.listing);
        if let Some(target) = value.strip_prefix("ref: ") {
            // A mirror stores other symbolic references as plain ones.
            if name == b"HEAD" {
                listing.head_branch = target.starts_with("refs/").then(|| target.to_owned());
                self.digest.update(line);
            }
            return true;
        }
        listing.format = listing.format.or_else(|| Format::of(&value));
        // Without the default branch, a clone would have no files.
        let is_default_branch = listing.head_branch.as_deref().map(str::as_bytes) == Some(name);
        let is_mirrored = is_default_branch || !self.filter.excludes(name);
        if !is_mirrored && self.source == Source::Origin {
            return false;
        }
        self.digest.update(line);
        match name {
            b"HEAD" => listing.head_id = Format::of(&value).map(|_| value.into_owned()),
            _ if name.ends_with(b"^{}") || !name.starts_with(b"refs/") => {}
            _ if is_mirrored => {
                let hash = Sha256::digest(line)[..16].try_into().expect("the slice has 16 bytes");
                listing.fingerprint = listing.fingerprint.wrapping_add(u128::from_be_bytes(hash));
            }
            _ if name.starts_with(HIDDEN_REFS.as_bytes()) => listing.hidden.push(String::from_utf8_lossy(name).into()),
            _ => listing.excluded.push(name.to_vec()),
        }
        is_mirrored
    }

    pub(crate) fn finish(self) -> Listing {
        Listing { digest: self.digest.finalize().into(), ..self.listing }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789012345678901234567890123456789";

    fn parse(text: &str, source: Source) -> Listing {
        let mut filter = RefFilter::default();
        filter.exclude("refs/pull/").unwrap();
        let mut builder = ListingBuilder::new(&filter, source);
        text.split_inclusive('\n').for_each(|line| _ = builder.push(line.as_bytes()));
        builder.finish()
    }

    fn lines(head: &str, names: &[&str]) -> String {
        names.iter().fold(format!("ref: {head}\tHEAD\n{ID}\tHEAD\n"), |text, name| format!("{text}{ID}\t{name}\n"))
    }

    #[test]
    fn the_digest_is_the_one_that_stored_versions_were_derived_from() {
        let text = lines("refs/a", &["refs/a", "refs/pull/1", "refs/tags/t", "refs/tags/t^{}"]);
        let listing = parse(&format!("{text}ref: refs/a\trefs/symbolic\n"), Source::Mirror);
        assert_eq!(listing.digest[..], Sha256::digest(&text)[..]);
        assert_eq!(listing.excluded, [b"refs/pull/1"]);
    }

    #[test]
    fn order_peeling_and_unmirrored_references_are_not_changes() {
        let ours = parse(&lines("refs/a", &["refs/a", "refs/b", "refs/b^{}", "refs/datad-gossip/x"]), Source::Mirror);
        let matches = |head, names: &[&str], source| ours.matches(&parse(&lines(head, names), source), source);
        assert!(matches("refs/a", &["refs/b", "refs/pull/1", "refs/a"], Source::Origin));
        assert!(!matches("refs/b", &["refs/a", "refs/b"], Source::Origin));
        assert!(!matches("refs/a", &["refs/a"], Source::Origin));
        assert!(!matches("refs/a", &["refs/a", "refs/b", "refs/b^{}"], Source::Mirror), "hidden references replicate");
    }

    #[test]
    fn head_is_a_branch_detached_or_unborn() {
        for (text, head) in [
            (lines("refs/heads/main", &[]), Some(Head::Branch("refs/heads/main"))),
            (format!("{ID}\tHEAD\n{ID}\trefs/heads/x\n"), Some(Head::Detached(ID))),
            (String::new(), None),
            ("ref: --exec=x\tHEAD\n".to_owned(), None),
        ] {
            assert_eq!(parse(&text, Source::Origin).head(), head, "{text}");
        }
    }
}
