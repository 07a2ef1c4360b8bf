//! Names the Cargo feature that an unknown option, setting, variable or command needs.

use clap::error::{ContextKind, Error, ErrorKind};

/// Each optional feature, and whether this build has it.
const FEATURES: [(&str, bool); 2] = [("etcd", cfg!(feature = "etcd")), ("otlp", cfg!(feature = "otlp"))];

/// Returns a message if `name` belongs to a feature that this build lacks.
pub(super) fn missing(name: &str) -> Option<String> {
    let feature = feature_of(name).filter(|feature| FEATURES.contains(&(feature, false)))?;
    Some(format!("`{name}` needs the feature `{feature}`, which this build lacks; build with `--features {feature}`"))
}

/// Replaces clap's "unexpected argument" where a feature is the cause.
pub(super) fn explain(error: Error) -> Error {
    let name = error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
    match name.and_then(|name| missing(&name.to_string())) {
        Some(message) => Error::raw(ErrorKind::UnknownArgument, message + "\n"),
        None => error,
    }
}

fn feature_of(name: &str) -> Option<&'static str> {
    let name = name.trim_start_matches("--").trim_start_matches("DATAD_").to_lowercase();
    match name.split(['-', '_']).next()? {
        "etcd" | "migrate" => Some("etcd"),
        "otlp" => Some("otlp"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_leads_to_its_feature() {
        for name in ["--etcd", "--etcd-user", "etcd_prefix", "DATAD_ETCD", "migrate"] {
            assert_eq!(feature_of(name), Some("etcd"), "{name}");
        }
        assert_eq!(missing("--otlp").is_none(), cfg!(feature = "otlp"));
        assert_eq!(feature_of("--etcdd"), None);
    }
}
