//! How a node treats each kind of origin, mostly against scripted servers.

mod client;
mod directory;
mod helpers;
mod http2;
mod lfs;
pub(crate) mod mock;
mod proxies;
mod push;
mod s3;
mod templates;
mod tiers;
mod web;

use super::harness;
