//! conda channels. Packages and the shards of an index are immutable.

use crate::providers::mirror::{
    digest::is_hex,
    preset::{INDEX, Preset, file_name},
    rules::Lifetime,
};

pub(super) struct Conda;

impl Preset for Conda {
    fn lifetime(&self, path: &str) -> Lifetime {
        let is_shard = file_name(path).strip_suffix(".msgpack.zst").is_some_and(|hash| is_hex(hash, 64));
        if is_shard || path.ends_with(".conda") || path.ends_with(".tar.bz2") { Lifetime::Forever } else { INDEX }
    }
}
