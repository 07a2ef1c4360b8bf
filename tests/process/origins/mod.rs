//! How a node treats each kind of origin, mostly against scripted servers.

mod client;
mod directory;
mod lfs;
pub(crate) mod mock;
mod push;
mod s3;
mod templates;
mod tiers;
mod web;

use super::harness;
