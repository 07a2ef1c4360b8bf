//! What identifies a response in the pack cache. Pure.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use http::request::Parts;
use sha2::{Digest, Sha256};

use crate::{
    provider::{DataVersion, Scope},
    providers::git::{protocol::references::References, resource::Caller},
};

/// The mirror, who reads it, and a hash of all input to git.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CacheKey {
    pub(super) key_dir: PathBuf,
    caller: Caller,
    /// The references that the response depends on. Their values are part of the hash.
    pub(super) scope: Scope,
    hash: [u8; 32],
}

impl CacheKey {
    /// Returns the key of a response that `name` identifies in every version of a mirror.
    pub(crate) fn immutable(key_dir: &Path, name: &str) -> Self {
        Self {
            key_dir: key_dir.to_owned(),
            caller: Caller::Client,
            scope: Scope::none(),
            hash: Sha256::digest(name).into(),
        }
    }

    /// Returns the key of a request whose response depends on no reference.
    pub(crate) fn new(key_dir: &Path, caller: Caller, head: &Parts, body: &[u8]) -> Self {
        let header = |name| head.headers.get(name).map_or(&b""[..], |value| value.as_bytes());
        let key = Self { key_dir: key_dir.to_owned(), caller, scope: Scope::none(), hash: [0; 32] };
        let query = head.uri.query().unwrap_or_default();
        key.with([
            head.method.as_str().as_bytes(),
            query.as_bytes(),
            header("content-type"),
            header("git-protocol"),
            body,
        ])
    }

    /// Makes it depend on all references.
    pub(crate) fn at_version(self, version: DataVersion) -> Self {
        Self { scope: Scope::all(), ..self }.with([&version.digest().to_be_bytes()[..]])
    }

    /// Makes it depend on the references within `scope`.
    pub(crate) fn reading(self, scope: Scope, listings: &[References]) -> Self {
        let read = listings.iter().flat_map(|listing| listing.within(&scope)).map(|one| [one.name, one.id]);
        let key = self.with(BTreeSet::from_iter(read).into_iter().flatten());
        Self { scope, ..key }
    }

    /// Makes it depend on further input.
    pub(crate) fn with<'a>(self, parts: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut hash = Sha256::new_with_prefix(self.hash);
        for part in parts {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        Self { hash: hash.finalize().into(), ..self }
    }
}
