//! Parsers and encoders for git's wire formats. Pure.

pub(super) mod cgi;
pub(super) mod packets;
pub(super) mod references;
