use std::collections::HashSet;

use icefield_spec::Port;

use super::Violations;
use super::placed::PlacedReplicas;

/// Checks that each replica has exactly the ports that it asks for, and that no two replicas on a node share one.
pub(super) fn check(placed: &PlacedReplicas<'_>, violations: &mut Violations) {
    let mut taken: HashSet<(usize, u16)> = HashSet::new();
    for replica in &placed.replicas {
        let host = placed.hosts[replica.host];
        let at = replica.at;
        let mut report = |what: String| {
            violations.report(|| format!("{}/{} on {}: {what}", replica.service, replica.index, at.node))
        };
        if at.ports.keys().ne(replica.demand.ports.keys()) {
            report("ports differ from its spec".into());
        }
        for (name, number) in at.ports.iter() {
            let right = match replica.demand.ports.get(name) {
                Some(Port::Fixed(fixed) | Port::Tcp(fixed) | Port::Udp(fixed)) => fixed == number,
                Some(Port::Dynamic) => host.ports.contains(*number),
                None => true,
            };
            if !right {
                report(format!("port {name} is {number}"));
            }
            if !taken.insert((replica.host, *number)) {
                report(format!("port {number} is already in use"));
            }
        }
    }
}
