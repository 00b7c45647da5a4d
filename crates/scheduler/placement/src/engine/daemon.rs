use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Isolation, Name, ReplicaIndex, Rules, ServiceName, Unit};

use super::Engine;
use crate::demand::driver_of;
use crate::{Host, Schedulability};

impl Engine {
    /// Pins the replicas of a daemon to nodes, by index. Every node that matches its rules and can run its unit gets
    /// one, regardless of free capacity.
    ///
    /// Replicas keep the nodes they are on, even lost ones. The other nodes, if they take replicas, get the lowest free
    /// indexes in the order of their names.
    pub fn daemon_pins(&self, service: &ServiceName, rules: &Rules, unit: &Unit) -> BTreeMap<ReplicaIndex, Name> {
        let driver = driver_of(unit);
        let systems = unit.run.systems();
        let privileges = unit.privileges();
        let quota = service.namespace().and_then(|namespace| self.quotas.get(namespace));
        let avoids_servers = quota.is_some_and(|quota| quota.isolation == Isolation::Vm);
        let matches = |host: &Host| {
            rules.admits(&host.labels, &host.taints)
                && !(avoids_servers && host.has_server)
                && driver.is_none_or(|driver| host.has_driver(driver))
                && systems.as_ref().is_none_or(|systems| host.has_system(systems))
                && privileges.iter().all(|privilege| host.allows(privilege))
        };
        let keeps = |host: &Host| host.schedulability != Schedulability::Evicting && matches(host);
        let takes = |host: &Host| {
            host.schedulability == Schedulability::Ready
                && matches(host)
                && driver.is_none_or(|driver| !host.unproven_drivers.contains(driver))
        };
        let mut pins = BTreeMap::new();
        let mut served = BTreeSet::new();
        for (index, assignment) in self.current.service(service.as_str()) {
            let host = self.hosts.get(&assignment.node);
            if host.is_some_and(|host| keeps(host)) && served.insert(&assignment.node) {
                pins.insert(index, assignment.node.clone());
            }
        }
        let further = self.hosts.values().filter(|host| takes(host) && !served.contains(&host.name));
        let mut index = 0;
        for host in further {
            while pins.contains_key(&ReplicaIndex::new(index)) {
                index += 1;
            }
            pins.insert(ReplicaIndex::new(index), host.name.clone());
        }
        pins
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Bytes, Condition, Cpu, Rules, Run, Unit};

    use crate::Schedulability;
    use crate::examples::three;
    use crate::fleet::{Fleet, name};

    fn pins(fleet: &Fleet, rules: &Rules) -> String {
        let pins = fleet.engine().daemon_pins(
            &name("log"),
            rules,
            &Unit::new(Run::Gateway {}, Cpu::default(), Bytes::default()),
        );
        pins.iter().map(|(index, node)| format!("{index} on {node}")).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn every_node_that_the_rules_admit_has_one() {
        let mut fleet = three();
        let mut rules = Rules::default();
        assert_eq!(pins(&fleet, &rules), "0 on n1, 1 on n2, 2 on n3");
        rules.require.insert("zone".into(), Condition::one_of(["a"]));
        assert_eq!(pins(&fleet, &rules), "0 on n1, 1 on n2");
        fleet.host("n1").taints.insert("old".into());
        assert_eq!(pins(&fleet, &rules), "0 on n2");
        rules.tolerate.push("old".into());
        assert_eq!(pins(&fleet, &rules), "0 on n1, 1 on n2");
    }

    #[test]
    fn replicas_keep_their_nodes() {
        let mut fleet = three();
        fleet.put("log/5", "n2", "one", &[]).put("log/7", "n2", "one", &[]).put("log/1", "n3", "one", &[]);
        assert_eq!(pins(&fleet, &Rules::default()), "0 on n1, 1 on n3, 5 on n2");
        fleet.host("n3").schedulability = Schedulability::Evicting;
        fleet.host("n2").schedulability = Schedulability::Cordoned;
        fleet.host("n1").schedulability = Schedulability::Cordoned;
        assert_eq!(pins(&fleet, &Rules::default()), "5 on n2");
    }
}
