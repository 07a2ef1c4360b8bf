//! Which faults outlast a script, and which machines are healthy in the end: the core.
//!
//! The liveness checks demand that the core is the whole cluster. So a fault lasts for good only if it takes its machines out of
//! the cluster. A node with a full disk or a wrong clock stays a member; such a fault without an end lasts as long as the script.

use std::collections::BTreeSet;

use super::{ETCD_MEMBERS, Fault, FaultKind, Name, Script};

impl Script {
    /// The machines that are healthy in the end.
    #[must_use]
    pub fn core(&self) -> BTreeSet<Name> {
        let mut core: BTreeSet<Name> = self.machines().into_iter().filter(|name| self.gets_power(name)).collect();
        for fault in self.faults.iter().filter(|fault| self.is_for_good(fault)) {
            for name in fault.kind.victims() {
                core.remove(name);
            }
        }
        core
    }

    /// Whether the end of the script does not heal `fault`.
    pub(crate) fn is_for_good(&self, fault: &Fault) -> bool {
        match (&fault.kind, fault.lasts) {
            (FaultKind::Cut { from, to, one_way: false }, None) => self.is_isolated(from, to),
            _ => stops_for_good(fault),
        }
    }

    /// Whether `group` reaches no machine that runs in the end, and no member of etcd, if it is cut off from `others`.
    fn is_isolated(&self, group: &[Name], others: &[Name]) -> bool {
        let stops =
            |name: &Name| self.faults.iter().any(|fault| stops_for_good(fault) && fault.kind.victims().contains(&name));
        let running = self.machines().into_iter().filter(|name| self.gets_power(name) && !stops(name));
        let etcd = ETCD_MEMBERS.into_iter().filter(|_| self.cluster.etcd).map(Name::from);
        running.filter(|name| !group.contains(name)).chain(etcd).all(|name| others.contains(&name))
    }

    fn gets_power(&self, machine: &Name) -> bool {
        let joins = |fault: &Fault| matches!(&fault.kind, FaultKind::Join { nodes } if nodes.contains(machine));
        !self.is_later(machine) || self.faults.iter().any(joins)
    }
}

fn stops_for_good(fault: &Fault) -> bool {
    use FaultKind::{Crash, Drain, Leave, Pause};
    fault.lasts.is_none() && matches!(fault.kind, Crash { .. } | Leave { .. } | Drain { .. } | Pause { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn core_with(cluster: &str, faults: &[&str]) -> String {
        let faults: String = faults.iter().map(|fault| format!("[[fault]]\nat = '1s'\n{fault}\n")).collect();
        let script = Script::parse(&format!("[cluster]\nnodes = 3\n{cluster}\n{faults}")).unwrap();
        Vec::from_iter(script.core()).join(" ")
    }

    #[test]
    fn a_machine_that_stops_for_good_is_not_part_of_the_core() {
        let pause = "kind = 'pause'\nnode = 'n2'\nfor = '1s'";
        assert_eq!(core_with("", &["kind = 'crash'\nnodes = ['n1']", pause]), "n2 n3");
        assert_eq!(core_with("", &["kind = 'disk-full'\nnode = 'n1'"]), "n1 n2 n3");
    }

    #[test]
    fn a_cut_is_for_good_only_if_it_leaves_no_link_to_the_cluster() {
        let cut = |to: &str| format!("kind = 'cut'\nfrom = ['n1']\nto = {to}");
        assert_eq!(core_with("", &[&cut("['n2', 'n3']")]), "n2 n3");
        assert_eq!(core_with("", &[&cut("['n2', 'n3']\none_way = true")]), "n1 n2 n3");
        assert_eq!(core_with("", &[&cut("['n2']")]), "n1 n2 n3");
        assert_eq!(core_with("", &[&cut("['n2']"), "kind = 'crash'\nnodes = ['n3']"]), "n2");
        assert_eq!(core_with("later = 1", &[&cut("['n2']")]), "n2");
        assert_eq!(core_with("etcd = true", &[&cut("['n2', 'n3']")]), "n1 n2 n3");
        assert_eq!(core_with("etcd = true", &[&cut("['n2', 'n3', 'e1', 'e2', 'e3']")]), "n2 n3");
    }
}
