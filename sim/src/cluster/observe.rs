//! Asks the nodes what they know, through their public interface.

use datad_gossip::key::Key;

use super::{
    Cluster,
    machine::{Machine, Running},
    reader::Reader,
};
use crate::model::{MachineSeen, NodeSeen, Snapshot};

impl Cluster {
    /// Requests the status of every node; the answers arrive later.
    pub fn ask_status(&mut self) {
        let now = self.clock.now();
        for machine in &mut self.machines {
            let Some(running) = &mut machine.process else { continue };
            let Some(client) = running.client.clone() else { continue };
            if running.process.is_well() {
                let is_read_only = machine.disk.check_writable().is_err();
                machine.told.look(now, machine.disk.condition(), is_read_only, &client.past_events());
            }
            let slot = running.status.clone();
            let oracle = self.oracle.clone();
            running.process.spawn(async move {
                let status = client.status().await;
                let pins = client.pins().await;
                if status.repairs_paused.is_some() {
                    oracle.truth().probes.hit("repairs held back");
                }
                if status.hot > 0 {
                    oracle.truth().probes.hit("hot key");
                }
                *slot.lock().expect("nothing panics while it holds this lock") = Some((now, status, pins));
            });
        }
    }

    /// Lets a program at each node read a few of the changes that the node tells.
    pub fn read_changes(&mut self) {
        for running in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            let Running { process, reader, .. } = running;
            process.within(|| reader.iter_mut().for_each(Reader::read));
        }
    }

    /// Has every node list its keys; the answers arrive later.
    pub fn ask_listings(&mut self) {
        let now = self.clock.now();
        for running in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            let Some(client) = running.client.clone() else { continue };
            let slot = running.listed.clone();
            running.process.spawn(async move {
                let mut listed: Vec<Key> = Vec::new();
                loop {
                    let page = client.keys("", listed.last().cloned(), listed.len() / 8 + 1).await;
                    if page.is_empty() {
                        break;
                    }
                    listed.extend(page);
                }
                *slot.lock().expect("nothing panics while it holds this lock") = Some((now, listed));
            });
        }
    }

    /// The observations of all machines at this moment, and what their nodes know about `keys`.
    #[must_use]
    pub fn snapshot(&self, keys: Vec<Key>) -> Snapshot {
        let machine = |machine: &Machine| MachineSeen {
            name: machine.name.clone(),
            address: machine.address,
            is_node: machine.is_node,
            is_well: machine.is_well(),
            unwell: machine.unwell,
            tasks: machine.tasks(),
            status: machine.status(),
        };
        let machines = self.machines.iter().map(machine).collect();
        let nodes = self.up().map(|(number, ..)| number).filter_map(|number| self.node(number, &keys)).collect();
        Snapshot { now: self.clock.now(), replicas: self.config.replicas, keys, machines, nodes }
    }

    /// The observations of the node of this machine, if it runs.
    #[must_use]
    pub fn node(&self, number: usize, keys: &[Key]) -> Option<NodeSeen> {
        let machine = &self.machines[number];
        let client = machine.client()?;
        Some(NodeSeen {
            machine: number,
            name: machine.name.clone(),
            is_node: machine.is_node,
            started: machine.started().unwrap_or_default(),
            view: client.view(),
            located: keys.iter().map(|key| client.locate(key)).collect(),
        })
    }
}
