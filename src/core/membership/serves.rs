//! A fingerprint of the kind of data that a node serves (pure). Nodes of different kinds share no keys.
//!
//! The text is a list of lines `PREFIX=DIGEST,DIGEST`: for the keys with the prefix, digests of the
//! kinds of data that the node can hold. The empty prefix is that of its provider, and each mirror adds a line. During a
//! change from node to node a line has the digests of both kinds.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher,
};

use siphasher::sip::SipHasher13;

/// Digests of kinds of data, by prefix of the keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Serves(BTreeMap<String, BTreeSet<u64>>);

impl Serves {
    /// Describes a node with one `kind` for all keys.
    pub(crate) fn everywhere(kind: &str) -> Self {
        Self([(String::new(), [digest(kind)].into())].into())
    }

    /// Adds a mirror. The web origin of `--files` has an empty name.
    pub(crate) fn with_mirror(mut self, name: &str, kind: &str) -> Self {
        self.0.insert(format!("{name}/"), [digest(kind)].into());
        self
    }

    pub(crate) fn has_mirror(&self, name: &str) -> bool {
        self.0.contains_key(&format!("{name}/"))
    }

    /// Returns whether both can hold the same data for all prefixes that both have.
    pub(crate) fn agrees(&self, other: &Self) -> bool {
        self.0.iter().all(|(prefix, kinds)| other.0.get(prefix).is_none_or(|theirs| !kinds.is_disjoint(theirs)))
    }

    /// Returns the form that gossip carries.
    pub(crate) fn to_text(&self) -> String {
        let digests =
            |kinds: &BTreeSet<u64>| kinds.iter().map(|kind| format!("{kind:016x}")).collect::<Vec<_>>().join(",");
        self.0.iter().map(|(prefix, kinds)| format!("{prefix}={}", digests(kinds))).collect::<Vec<_>>().join("\n")
    }

    /// Parses it. An invalid line is one of a later version, and is ignored.
    pub(crate) fn parse(text: &str) -> Self {
        let line = |line: &str| {
            let (prefix, digests) = line.rsplit_once('=')?;
            let kinds: Option<BTreeSet<u64>> =
                digests.split(',').map(|digest| u64::from_str_radix(digest, 16).ok()).collect();
            Some((prefix.to_owned(), kinds?))
        };
        Self(text.lines().filter_map(line).collect())
    }
}

fn digest(kind: &str) -> u64 {
    let mut hash = SipHasher13::new_with_keys(0x7365_7276, 0);
    hash.write(kind.as_bytes());
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_agree_if_they_serve_the_same_or_have_no_prefix_in_common() {
        let git = Serves::everywhere("git");
        let files = Serves::everywhere("files");
        assert!(git.agrees(&git) && !git.agrees(&files) && !files.agrees(&git));
        assert!(git.agrees(&Serves::default()) && Serves::default().agrees(&git));
        assert_eq!(Serves::parse(&git.to_text()), git);
    }

    #[test]
    fn a_change_from_node_to_node_and_several_providers_can_be_expressed() {
        let old = Serves::parse("=01");
        let between = Serves::parse("=01,02");
        let new = Serves::parse("=02");
        assert!(old.agrees(&between) && between.agrees(&new) && !old.agrees(&new));
        let several = Serves::parse("=01\nfiles/=03");
        assert!(several.agrees(&old) && !several.agrees(&Serves::parse("files/=04")));
        assert_eq!(Serves::parse("nonsense\n=zz\na=b=05"), Serves::parse("a=b=05"));
    }
}
