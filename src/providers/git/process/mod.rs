//! Runs git as a child process, monitors it, and interprets its errors.

pub(super) mod cat_file;
pub(super) mod program;
pub(super) mod progress;
mod ps;
pub(super) mod ssh;
pub(super) mod stderr;
pub(super) mod system;
pub(crate) mod tools;
mod usage;
pub(super) mod version;
