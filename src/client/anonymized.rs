//! Anonymized settings for recordings.

use super::Client;
use crate::config::NodeConfig;

impl Client {
    /// Returns this node's settings without the names of machines, keys and origins.
    pub(crate) fn anonymized_config(&self) -> NodeConfig {
        let usual = NodeConfig::default();
        NodeConfig {
            listen: usual.listen,
            dual_stack: usual.dual_stack,
            advertise: None,
            seeds: Vec::new(),
            cluster: None,
            prefix_replicas: usual.prefix_replicas,
            refresh: usual.refresh,
            origin_limits: usual.origin_limits,
            ..self.shared.context.config.clone()
        }
    }
}
