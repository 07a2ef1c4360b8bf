//! Runs an application's nodes as the pods of a Kubernetes Deployment. A replacement takes the machine of its predecessor, so scripts
//! and workloads keep their numbers.

use datad_gossip::{config::NodeConfig, key::NodeName};

use super::{Cluster, Machine, PORT, machine::machine_of};
use crate::machine::world::ALL_PODS;

impl Cluster {
    pub(super) fn has_pods(&self) -> bool {
        self.layout.pods && self.deployment.is_some()
    }

    /// Returns the machine whose address a stranger with this name gets: `n3` for `n3-staging`, if that pod is gone.
    pub(super) fn vacated_pod(&self, stranger: &str) -> Option<usize> {
        let is_vacated =
            |machine: &Machine| machine.name.as_str() == machine_of(stranger) && machine.started().is_none();
        self.machines.iter().position(is_vacated).filter(|_| self.has_pods())
    }

    /// Prepares the next start of a pod. A deleted one gets a new name and address; a crashed container keeps both.
    pub(super) fn schedule_pod(&mut self, number: usize, config: &mut NodeConfig) {
        let machine = &mut self.machines[number];
        if std::mem::take(&mut machine.is_deleted) {
            let replacements = self.fabric.with_addresses(|addresses| addresses.change(machine.address.ip()));
            machine.node_name =
                NodeName::new(format!("{}-{}", machine.name, u16::from(replacements) + 1)).expect("a valid name");
            self.trace.note(format!("{} event: is replaced by {}", machine.name, machine.node_name));
        }
        self.fabric.with_addresses(|addresses| addresses.foreign.remove(&machine.address.ip()));
        config.listen = ([0, 0, 0, 0], PORT).into();
        config.seeds = vec![ALL_PODS.to_owned()];
        if self.etcd.is_some() {
            config.advertise = Some(self.fabric.with_addresses(|addresses| addresses.current(machine.address)));
        }
    }
}
