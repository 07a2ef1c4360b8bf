//! Any web server: URLs and lifetimes are the origin's.

use crate::providers::mirror::{format::Format, preset::Preset, rules::Lifetime};

pub(super) struct Files;

impl Preset for Files {
    fn is_verbatim(&self, _path: &str, _lifetime: Lifetime) -> bool {
        true
    }

    fn lifetime(&self, _path: &str) -> Lifetime {
        Lifetime::Origin
    }

    fn format(&self, _path: &str) -> Format {
        Format::Any
    }

    fn forwards_query(&self, _path: &str, _parameter: &str) -> bool {
        true
    }
}
