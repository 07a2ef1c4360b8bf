//! The defaults that `--help` and the documentation of the settings state are the real ones.

use std::path::Path;

use datad_gossip::config::NodeConfig;

use crate::values::{constant, first_value, value};

/// The default of an option of `serve`, if it is a figure.
fn default_of(option: &str) -> Option<f64> {
    match option.replace('-', "_").as_str() {
        "requests_max" => Some(constant("src/gateway/builder.rs", "REQUESTS_MAX")),
        "auth_cache_ttl" => Some(constant("src/cli/auth.rs", "KEPT")),
        "auth_stale_ttl" => Some(constant("src/cli/auth.rs", "KEPT_OFFLINE")),
        "git_cache_bytes" => Some(constant("src/providers/git/config.rs", "CACHE_BYTES")),
        "shutdown_timeout" => Some(datad_gossip::Node::SHUTDOWN_TIMEOUT.as_secs_f64()),
        "shutdown_delay" => Some(constant("src/cli/setup.rs", "SHUTDOWN_DELAY")),
        "validation_timeout" => Some(NodeConfig::default().validation_timeout_or_default().as_secs_f64()),
        "not_found_ttl" => Some(NodeConfig::default().not_found_ttl_or_default().as_secs_f64()),
        "etcd_ttl" => Some(constant("src/etcd/config.rs", "LEASE_TTL")),
        field => {
            let default = serde_json::to_value(NodeConfig::default()).unwrap()[field].clone();
            default.as_f64().or_else(|| value(default.as_str()?))
        }
    }
}

fn read(file: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).expect(file)
}

#[test]
fn each_default_in_the_help_and_the_description_of_a_setting_is_true() {
    let mut compared = 0;
    for file in
        ["src/config.rs", "src/cli/auth.rs", "src/cli/etcd.rs", "src/cli/settings/node.rs", "src/cli/settings/own.rs"]
    {
        let items = syn::parse_file(&read(file)).unwrap().items;
        let structs =
            items.iter().filter_map(|item| if let syn::Item::Struct(item) = item { Some(item) } else { None });
        for field in structs.flat_map(|item| &item.fields) {
            let text = description(field);
            let Some((_, default)) = text.split_once("efault") else { continue };
            let Some(stated) = first_value(default.trim_start_matches([':', ' '])) else { continue };
            let name = field.ident.as_ref().unwrap().to_string();
            assert_eq!(default_of(&name), Some(stated), "{file}: {name}");
            compared += 1;
        }
    }
    assert!(compared >= 40, "{compared}");
}

/// The documentation of a field in one line.
fn description(field: &syn::Field) -> String {
    let lines = field.attrs.iter().filter_map(|attribute| {
        let syn::Expr::Lit(text) = &attribute.meta.require_name_value().ok()?.value else { return None };
        if let syn::Lit::Str(line) = &text.lit { Some(line.value().trim().to_owned()) } else { None }
    });
    lines.collect::<Vec<_>>().join(" ")
}
