//! Changes to a service's demands, and to the rules of other services about it.

use icefield_placement::ReplicaId;
use icefield_spec::{Condition, Port, ServiceName};

use super::{amount, of};
use crate::fleet::{Fleet, name};

/// Applies the change that `words` describe. Returns false if they describe none of this kind.
pub(super) fn change(fleet: &mut Fleet, replica: &ReplicaId, words: &[&str]) -> bool {
    match *words {
        ["lower", "the", "required", "minimum", "of", label, "to", least] => {
            condition(fleet, replica, label, |condition| {
                condition.at_least = condition.at_least.map(|_| least.parse().unwrap());
            })
        }
        ["raise", "the", "allowed", "maximum", "of", label, "to", most] => {
            condition(fleet, replica, label, |condition| {
                condition.at_most = condition.at_most.map(|_| most.parse().unwrap());
            })
        }
        ["lower", what, "to", less, ..] => {
            let demand = of(fleet, replica);
            let amounts = (&mut demand.cpu, &mut demand.memory, &mut demand.resources);
            amount::change(amounts, what, |_| amount::of(what, less));
        }
        ["allow", label] => {
            let (label, value) = label.split_once('=').unwrap();
            condition(fleet, replica, label, |condition| condition.any_of.as_mut().unwrap().push(value.into()));
        }
        ["drop", "require", label] => {
            of(fleet, replica).rules.require.remove(label).unwrap();
        }
        ["tolerate", "the", "taint" | "taints", ref taints @ ..] => {
            let taints = taints.iter().filter(|word| **word != "and").map(ToString::to_string);
            of(fleet, replica).rules.tolerate.extend(taints);
        }
        ["give", "up", "the", "replica's", "data", "on", node] => {
            assert_eq!(of(fleet, replica).pins.remove(&replica.index), Some(name(node)));
        }
        ["drop", "affinity", other] => {
            let own = fleet.services.get_mut(&replica.service).unwrap().iter_mut();
            own.for_each(|demand| {
                demand.rules.affinity.retain(|affinity_rule| affinity_rule.service.as_str() != other)
            });
        }
        ["drop", "anti_affinity", other] => apart(fleet, &replica.service, other),
        ["drop", "anti_affinity", other, "of", owner] => apart(fleet, &name(owner), other),
        ["drop", "anti_affinity", first, "and", "anti_affinity", second, "of", owner] => {
            apart(fleet, &replica.service, first);
            apart(fleet, &name(owner), second);
        }
        ["raise", "the", "quota", "of", "namespace", namespace, "to", more, what] => {
            let quota = fleet.quotas.get_mut(namespace).unwrap();
            match what {
                "replica" | "replicas" => quota.replicas = Some(more.parse().unwrap()),
                "cpu" => quota.cpu = Some(more.parse().unwrap()),
                "memory" => quota.memory = Some(more.parse().unwrap()),
                other => *quota.resources.get_mut(other).unwrap() = amount::read(more),
            }
        }
        ["make", "port", port, "dynamic", ..] => {
            let port = port_of(port);
            let mut ports = of(fleet, replica).ports.values_mut();
            *ports.find(|own| **own == port).unwrap() = Port::Dynamic;
        }
        ["declare", "port", port, "only", "once", ref taken @ ..] => {
            if let ["and", "free", "it", "up", "on", _, "(used", "by", owners @ ..] = taken {
                super::node::remove(fleet, owners);
            }
            let port = port_of(port);
            let claim = port.fixed_claim().unwrap();
            let mut seen = false;
            of(fleet, replica).ports.retain(|_, own| {
                let port_conflicts = own.fixed_claim().is_some_and(|own| own.clashes(claim));
                !port_conflicts || *own == port && !std::mem::replace(&mut seen, true)
            });
        }
        _ => return false,
    }
    true
}

fn condition(fleet: &mut Fleet, replica: &ReplicaId, label: &str, change: impl FnOnce(&mut Condition)) {
    change(of(fleet, replica).rules.require.get_mut(label).unwrap());
}

/// Reads a port as the engine writes it: `80`, `80/tcp`.
fn port_of(text: &str) -> Port {
    match text.split_once('/') {
        Some((number, "tcp")) => Port::Tcp(number.parse().unwrap()),
        Some((number, _)) => Port::Udp(number.parse().unwrap()),
        None => Port::Fixed(text.parse().unwrap()),
    }
}

/// Drops the `anti_affinity` rules of `owner` about `other`.
fn apart(fleet: &mut Fleet, owner: &ServiceName, other: &str) {
    let demands = fleet.services.get_mut(owner).unwrap().iter_mut();
    demands
        .for_each(|demand| demand.rules.anti_affinity.retain(|affinity_rule| affinity_rule.service.as_str() != other));
}
