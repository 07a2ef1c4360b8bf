//! Parsers and encoders for git's wire formats. Pure.

pub(super) mod advertisement;
pub(super) mod bases;
pub(super) mod capabilities;
pub(super) mod cgi;
pub(super) mod coverage;
pub(super) mod fetch;
pub(super) mod listing;
pub(super) mod ls_refs;
pub(super) mod new_tips;
pub(super) mod object;
pub(super) mod outline;
pub(super) mod pack_request;
pub(super) mod packets;
pub(super) mod plan;
pub(super) mod ref_filter;
pub(super) mod references;
