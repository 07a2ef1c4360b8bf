//! Named clusters: `--at NAME` looks up a node address and an admin token in this file.
//!
//! ```toml
//! [berlin]
//! at = "https://datad.berlin.example"
//! admin_token_file = "berlin.token"      # absolute, or relative to this file
//! ```

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use datad_gossip::internal::syntax::read_text;
use serde::Deserialize;

/// One cluster.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Cluster {
    /// A node, as for `--at`.
    pub(super) at: String,
    #[serde(alias = "admin-token-file")]
    pub(super) admin_token_file: Option<PathBuf>,
}

/// Looks up a cluster by name.
///
/// # Errors
/// The name is unknown, or the file is unreadable.
pub(super) fn named(name: &str) -> Result<Cluster, String> {
    let file = file().ok_or("cannot locate clusters.toml: neither XDG_CONFIG_HOME nor HOME is set")?;
    within(&file, name)
}

fn within(file: &Path, name: &str) -> Result<Cluster, String> {
    let shown = file.display();
    let text = match read_text(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|error| format!("cannot read {shown}: {error}"))?,
    };
    let mut all: BTreeMap<String, Cluster> = toml::from_str(&text).map_err(|error| format!("{shown}: {error}"))?;
    let known = all.keys().cloned().collect::<Vec<_>>().join(", ");
    let Some(mut found) = all.remove(name) else {
        let known = if known.is_empty() { "no names".to_owned() } else { known };
        return Err(format!("unknown cluster name; {shown} has {known}"));
    };
    let folder = file.parent().unwrap_or(Path::new(""));
    found.admin_token_file = found.admin_token_file.map(|token| folder.join(token));
    Ok(found)
}

fn file() -> Option<PathBuf> {
    let folder = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
    Some(config.join("datad-gossip/clusters.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_leads_to_a_node_and_its_token() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("clusters.toml");
        assert!(within(&file, "a").unwrap_err().contains("no names"));
        std::fs::write(&file, "[a]\nat = \"http://a:1\"\nadmin_token_file = \"a.token\"\n[b]\nat = \"unix:/b\"\n")
            .unwrap();
        let found = within(&file, "a").unwrap();
        assert_eq!(found.at, "http://a:1");
        assert_eq!(found.admin_token_file, Some(folder.path().join("a.token")));
        assert_eq!(within(&file, "b").unwrap().admin_token_file, None);
        assert!(within(&file, "c").unwrap_err().contains("a, b"));
        std::fs::write(&file, "[a]\nurl = \"http://a:1\"\n").unwrap();
        assert!(within(&file, "a").unwrap_err().contains("url"));
    }
}
