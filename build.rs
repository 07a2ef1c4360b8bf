//! Refuses the features that need Unix on other systems. A `compile_error!` would be lost among the errors of their code.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var_os("CARGO_CFG_UNIX").is_some() {
        return;
    }
    let features = env::var("CARGO_CFG_FEATURE").unwrap_or_default();
    let unsupported: Vec<&str> =
        features.split(',').filter(|name| !["", "default", "postgres"].contains(name)).collect();
    if !unsupported.is_empty() {
        println!(
            "cargo::error=these features need Linux or macOS: {}. On Windows, set `default-features = false` and enable at most \
             `postgres`, or use WSL.",
            unsupported.join(", ")
        );
    }
}
