//! Any web server: URLs and lifetimes are the origin's.

use crate::providers::mirror::{preset::Preset, rules::Lifetime};

pub(super) struct Files;

impl Preset for Files {
    fn lifetime(&self, _path: &str) -> Lifetime {
        Lifetime::Origin
    }

    fn forwards_query(&self, _path: &str, _parameter: &str) -> bool {
        true
    }
}
