//! What a recording tells of the settings.

use super::Client;
use crate::config::NodeConfig;

impl Client {
    /// The settings of this node, without names of machines, keys and origins.
    pub(crate) fn nameless_settings(&self) -> NodeConfig {
        let usual = NodeConfig::default();
        NodeConfig {
            listen: usual.listen,
            advertise: None,
            seeds: Vec::new(),
            cluster: None,
            prefix_replicas: usual.prefix_replicas,
            refresh: usual.refresh,
            upstreams: usual.upstreams,
            ..self.shared.context.config.clone()
        }
    }
}
