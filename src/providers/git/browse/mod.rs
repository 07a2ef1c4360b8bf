//! Reading a repository without cloning it: the routes below `REPOSITORY/-/`.
//!
//! ```text
//!   URL --> route --> commit ids --> raw, tree, commit            pooled `git cat-file`
//!                                --> merge-base                   one git process
//!                                --> archive, diff                one git process, shared through the pack cache
//!                                --> JSON diff, commits,          the same, also between pages
//!                                    blame, grep
//! ```
//!
//! The node resolves revisions itself, so git receives only object ids, and paths after `--`.
//!
//! | file | concern |
//! | --- | --- |
//! | `route`, `query` | parsing and validating URLs (pure) |
//! | `error`, `response` | error and JSON responses (pure) |
//! | `refs`, `ref_cache` | a mirror's references (pure), and their cache |
//! | `serve` | resolving revisions, dispatch and common headers |
//! | `repo` | one request's access to a mirror |
//! | `command` | running git in isolation, within limits |
//! | `pages` | sharing git between the pages of a list |
//! | `changes` | the files of a diff as such a list |
//! | `raw`, `tree`, `log`, `diff`, `blame`, `grep`, `archive` | the routes |
//!
//! - **The node resolves revisions itself** (`providers/git/browse/`). Log, diff, blame, grep and archive run in an
//!   empty repository that borrows the mirror's objects, so no reference can change the response for a commit id.
//! - **Archives are compressed in the node**, because git's compressed bytes vary with its version. They use the pack
//!   cache, since rebuilding gives the same bytes. The gateway follows a raw file's redirect to its LFS object, which
//!   other nodes may hold.

mod archive;
mod blame;
mod changes;
mod command;
mod diff;
mod error;
mod grep;
mod log;
mod pages;
mod query;
mod raw;
mod refs;
mod repo;
mod response;
mod route;
mod serve;
mod tree;

pub(super) use self::{route::Route, serve::Browser};
