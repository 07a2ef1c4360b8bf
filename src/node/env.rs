//! Configures an embedded node from the environment variables of the `datad-gossip` program.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fmt::Display,
    net::SocketAddr,
};

use serde::{Deserialize, de::value::StrDeserializer};

use super::{Node, builder::NodeBuilder};
use crate::{
    config::{NodeConfig, Profile},
    key::{NodeName, Zone},
    net::identity::{ClusterKey, Credentials},
    syntax::{mistyped_variable, unknown_variables},
};

const DEFAULT_PORT: u16 = 8400;
const VARIABLES: [&str; 15] = [
    "DATAD_ADVERTISE",
    "DATAD_CLUSTER",
    "DATAD_CLUSTER_KEY",
    "DATAD_CLUSTER_KEY_FILE",
    "DATAD_DATA",
    "DATAD_EXPECT_MEMBERS",
    "DATAD_LISTEN",
    "DATAD_NAME",
    "DATAD_PROFILE",
    "DATAD_REPLACES_STORE",
    "DATAD_REPLICAS",
    "DATAD_SEED",
    "DATAD_SHARED_STORES",
    "DATAD_WEIGHT",
    "DATAD_ZONE",
];

/// A missing or invalid environment variable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{variable}: {reason}")]
#[non_exhaustive]
pub struct EnvError {
    /// Its name.
    pub variable: &'static str,
    /// What is wrong with it.
    pub reason: String,
}

impl Node {
    /// Returns a builder that is configured by the `DATAD_*` variables that the [guide](crate::guide::deployment) lists.
    /// Without a key, seeds or an address, the node runs alone on loopback, which suits development. Change further
    /// settings with [`NodeBuilder::configure`].
    ///
    /// # Errors
    /// A variable is invalid or has a mistyped name, such as `DATAD_SEEDS`, or the node is meant for a cluster and has no key.
    pub fn from_env() -> Result<NodeBuilder, EnvError> {
        Env(std::env::vars_os().collect()).builder()
    }
}

struct Env(BTreeMap<OsString, OsString>);

impl Env {
    fn builder(&self) -> Result<NodeBuilder, EnvError> {
        self.check_names()?;
        let mut config = self.config()?;
        let listen = self.read("DATAD_LISTEN", str::parse)?;
        let key = self.key()?;
        let default_address = match key {
            Some(_) if config.advertise.is_some_and(|it| it.is_ipv6()) => SocketAddr::from(([0_u16; 8], DEFAULT_PORT)),
            Some(_) => SocketAddr::from(([0, 0, 0, 0], DEFAULT_PORT)),
            None if config.seeds.is_empty() && listen.or(config.advertise).is_none() => {
                tracing::warn!("DATAD_CLUSTER_KEY and DATAD_SEED are not set, so this node runs alone");
                SocketAddr::from(([127, 0, 0, 1], 0))
            }
            None => return Err(invalid("DATAD_CLUSTER_KEY", "not set; give all nodes the same 64 hexadecimal digits")),
        };
        config.listen = listen.unwrap_or(default_address);
        config.dual_stack = listen.is_none();
        let builder = Node::builder(self.name()?).config(config);
        let builder = match key {
            Some(key) => builder.credentials(Credentials::ClusterKey(key)),
            None => builder.without_key(),
        };
        let identities = |text: &str| text.split(',').map(|hex| u64::from_str_radix(hex.trim(), 16)).collect();
        let replaced: Vec<u64> = self.read("DATAD_REPLACES_STORE", identities)?.unwrap_or_default();
        let builder = replaced.into_iter().fold(builder, NodeBuilder::replaces_store);
        let builder = builder.shared_stores(self.read("DATAD_SHARED_STORES", str::parse)?.unwrap_or(false));
        Ok(self.raw("DATAD_DATA").into_iter().fold(builder, NodeBuilder::data_folder))
    }

    /// Rejects a name that looks like a typo of a known variable. Other names may belong to the `datad-gossip` program,
    /// or to the application.
    fn check_names(&self) -> Result<(), EnvError> {
        for name in unknown_variables(self.0.clone(), &VARIABLES) {
            if let Some(meant) = mistyped_variable(&name, &VARIABLES) {
                return Err(invalid(
                    meant,
                    format!("{name} is set, but no node reads it; rename it to {meant}, or unset it"),
                ));
            }
        }
        Ok(())
    }

    fn config(&self) -> Result<NodeConfig, EnvError> {
        let usual = NodeConfig::default();
        let seeds = self.read("DATAD_SEED", str::parse::<String>)?.unwrap_or_default();
        let profile = |name: &str| Profile::deserialize(StrDeserializer::<serde::de::value::Error>::new(name));
        Ok(NodeConfig {
            seeds: seeds.split(',').map(str::trim).filter(|seed| !seed.is_empty()).map(str::to_owned).collect(),
            advertise: self.read("DATAD_ADVERTISE", str::parse)?,
            cluster: self.read("DATAD_CLUSTER", str::parse)?,
            zone: self.read("DATAD_ZONE", |zone| Zone::new(zone))?,
            profile: self.read("DATAD_PROFILE", profile)?.unwrap_or(usual.profile),
            replicas: self.read("DATAD_REPLICAS", str::parse)?.unwrap_or(usual.replicas),
            weight: self.read("DATAD_WEIGHT", str::parse)?.unwrap_or(usual.weight),
            expect_members: self.read("DATAD_EXPECT_MEMBERS", str::parse)?.unwrap_or(usual.expect_members),
            ..usual
        })
    }

    fn name(&self) -> Result<NodeName, EnvError> {
        if let Some(name) = self.read("DATAD_NAME", |name| NodeName::new(name))? {
            return Ok(name);
        }
        #[cfg(unix)]
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        #[cfg(windows)]
        let host = std::env::var("COMPUTERNAME").unwrap_or_default();
        NodeName::new(host.to_lowercase())
            .map_err(|error| invalid("DATAD_NAME", format!("not set, and the host name does not qualify: {error}")))
    }

    fn key(&self) -> Result<Option<ClusterKey>, EnvError> {
        let from_file = |path: &str| {
            let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?;
            ClusterKey::parse(&text).map_err(|error| error.to_string())
        };
        match (self.read("DATAD_CLUSTER_KEY", ClusterKey::parse)?, self.read("DATAD_CLUSTER_KEY_FILE", from_file)?) {
            (Some(_), Some(_)) => Err(invalid("DATAD_CLUSTER_KEY", "set either this or DATAD_CLUSTER_KEY_FILE")),
            (key, from_file) => Ok(key.or(from_file)),
        }
    }

    fn read<T, E: Display>(
        &self,
        variable: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, EnvError> {
        let Some(value) = self.raw(variable) else { return Ok(None) };
        let text = value.to_str().ok_or_else(|| invalid(variable, "not UTF-8"))?;
        parse(text).map(Some).map_err(|error| invalid(variable, error))
    }

    /// Returns the value of a variable. An empty one counts as unset.
    fn raw(&self, variable: &str) -> Option<OsString> {
        debug_assert!(VARIABLES.contains(&variable), "{variable} is missing from VARIABLES");
        self.0.get(OsStr::new(variable)).filter(|value| !value.is_empty()).cloned()
    }
}

fn invalid(variable: &'static str, reason: impl Display) -> EnvError {
    EnvError { variable, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(variables: &[(&str, &str)]) -> Result<NodeConfig, EnvError> {
        let environment = Env(variables.iter().map(|(name, value)| (name.into(), value.into())).collect());
        let mut found = NodeConfig::default();
        drop(environment.builder()?.configure(|config| found = config.clone()));
        Ok(found)
    }

    #[test]
    fn a_node_is_alone_on_loopback_unless_it_has_a_key() {
        assert!(config(&[("DATAD_NAME", "a"), ("DATAD_ZONE", "")]).unwrap().listen.ip().is_loopback());
        let key = ClusterKey::generate().to_text();
        let member = config(&[("DATAD_NAME", "a"), ("DATAD_CLUSTER_KEY", &key), ("DATAD_SEED", "a:1, b:2")]).unwrap();
        assert_eq!((member.listen.port(), member.seeds), (8400, vec!["a:1".into(), "b:2".into()]));
    }

    #[test]
    fn a_near_miss_is_refused_but_not_a_variable_of_others() {
        for (name, meant) in
            [("SEEDS", "SEED"), ("seed", "SEED"), ("CLUSTERKEY", "CLUSTER_KEY"), ("ADVERTIZE", "ADVERTISE")]
        {
            let error = config(&[("DATAD_NAME", "a"), (&format!("DATAD_{name}"), "x")]).unwrap_err();
            assert_eq!(error.variable, format!("DATAD_{meant}"), "{error}");
        }
        for name in ["DATAD_TOKEN", "DATAD_DATA_URL", "DATAD_PORT", "DATAD_SEED_SERVICE_HOST", "DATAD_SEED_PORT"] {
            config(&[("DATAD_NAME", "a"), ("DATAD_SEEDS", ""), (name, "x")]).unwrap();
        }
    }

    #[test]
    fn an_error_names_its_variable() {
        assert_eq!(config(&[("DATAD_SEED", "a:1")]).unwrap_err().variable, "DATAD_CLUSTER_KEY");
        for variable in ["DATAD_NAME", "DATAD_LISTEN", "DATAD_PROFILE", "DATAD_CLUSTER_KEY", "DATAD_CLUSTER_KEY_FILE"] {
            assert_eq!(config(&[(variable, "not valid")]).unwrap_err().variable, variable);
        }
    }
}
