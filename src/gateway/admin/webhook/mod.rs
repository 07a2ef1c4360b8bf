//! `POST /-/webhook`: one URL that GitHub, GitLab, Gitea, Forgejo and Gogs call for all their repositories.
//!
//! ```text
//!   read the body --> verify it --> find the repository --> find its keys --> update them in the background
//!   handler           signature     payload                 aliases
//! ```
//!
//! An event for a repository that nobody has requested or pinned is ignored, so a webhook for a whole organization does
//! not fill the disks.

pub(crate) mod aliases;
pub(super) mod handler;
mod payload;
pub(crate) mod signature;
