//! The JSON documents of the routes below `REPOSITORY/-/`.

use serde::Serialize;

/// A path from the root of the repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct FilePath {
    /// Invalid UTF-8 is replaced by U+FFFD.
    pub(crate) path: String,
    /// The exact path, percent-encoded. Present only if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) path_encoded: Option<String>,
}

/// A page of a directory listing.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Tree {
    pub(crate) commit: String,
    pub(crate) entries: Vec<TreeEntry>,
    /// The URL of the next page.
    pub(crate) next: Option<String>,
}

/// A file, symbolic link, directory or submodule.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct TreeEntry {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) path: FilePath,
    /// `blob`, `tree`, or `commit` for a submodule.
    #[serde(rename = "type")]
    pub(crate) kind: &'static str,
    /// Six octal digits. A symbolic link has `120000`.
    pub(crate) mode: &'static str,
    /// The size of a blob in bytes.
    pub(crate) size: Option<u64>,
    pub(crate) id: String,
}

/// A page of references: first the branches, then the tags.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Refs {
    /// Null if HEAD is detached.
    pub(crate) default_branch: Option<String>,
    pub(crate) branches: Vec<Ref>,
    pub(crate) tags: Vec<Ref>,
    /// The URL of the next page.
    pub(crate) next: Option<String>,
}

/// A branch or a tag.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Ref {
    pub(crate) name: String,
    /// The exact name, percent-encoded. Present only if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name_encoded: Option<String>,
    pub(crate) id: String,
    /// The target of an annotated tag; otherwise the same as `id`.
    pub(crate) commit: String,
}

/// A commit.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Commit {
    pub(crate) id: String,
    pub(crate) tree: String,
    pub(crate) parents: Vec<String>,
    pub(crate) author: Signature,
    pub(crate) committer: Signature,
    pub(crate) message: String,
}

/// An author or a committer.
#[derive(Debug, Clone, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Signature {
    pub(crate) name: String,
    pub(crate) email: String,
    /// RFC 3339, in the recorded time zone. Null if the commit has no valid date.
    pub(crate) date: Option<String>,
}

/// A page of the log, newest first.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Commits {
    pub(crate) commit: String,
    pub(crate) commits: Vec<Commit>,
    /// The URL of the next page.
    pub(crate) next: Option<String>,
}

/// The best common ancestor of two commits.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct MergeBase {
    pub(crate) base: String,
    pub(crate) commit: String,
    pub(crate) merge_base: String,
}

/// A page of the changes from `base` to `commit`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Diff {
    /// For `A...B`, the merge base.
    pub(crate) base: String,
    pub(crate) commit: String,
    pub(crate) files: Vec<FileDiff>,
    /// The URL of the next page.
    pub(crate) next: Option<String>,
}

/// The change to one file.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct FileDiff {
    #[serde(flatten)]
    pub(crate) path: FilePath,
    /// `added`, `deleted`, `modified`, `renamed` or `type-changed`.
    pub(crate) status: &'static str,
    pub(crate) renamed_from: Option<FilePath>,
    /// Added lines. Null for a binary file.
    pub(crate) additions: Option<u64>,
    /// Deleted lines. Null for a binary file.
    pub(crate) deletions: Option<u64>,
    /// Null with `patch=false`.
    pub(crate) patch: Option<String>,
}

/// A page of a file's lines.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct Blame {
    pub(crate) commit: String,
    pub(crate) lines: Vec<BlameLine>,
    /// The URL of the next page.
    pub(crate) next: Option<String>,
}

/// A line, and the commit that last changed it. `path` and `original_line` refer to that commit.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct BlameLine {
    pub(crate) line: usize,
    pub(crate) text: String,
    pub(crate) commit: String,
    pub(crate) author: Signature,
    pub(crate) summary: String,
    #[serde(flatten)]
    pub(crate) path: FilePath,
    pub(crate) original_line: usize,
}

/// One line of a search response.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum GrepRecord {
    Match(GrepLine),
    Context(GrepLine),
    /// The last record.
    End {
        commit: String,
        matches: usize,
        /// Null if the search is complete.
        truncated: Option<Truncation>,
        /// The URL of the next page.
        next: Option<String>,
    },
}

/// Why a search stopped early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum Truncation {
    Limit,
    Timeout,
    Memory,
}

/// A matching line, or one near it.
#[derive(Debug, Clone, Serialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub(crate) struct GrepLine {
    #[serde(flatten)]
    pub(crate) path: FilePath,
    pub(crate) line: usize,
    /// The byte position of the first match, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) column: Option<usize>,
    pub(crate) text: String,
    /// Whether `text` is only the start of the line.
    pub(crate) text_truncated: bool,
}
