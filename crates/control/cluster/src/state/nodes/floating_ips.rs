//! The nodes that may hold a gateway's floating IP. They elect the holder among themselves, so failover needs no server.

use icefield_plan::NodeConfig;
use icefield_spec::{FloatingIp, Name, ServiceName};

use crate::state::State;

impl State {
    /// Returns the floating IP of a service. A standby has none, because the original cluster may still use the address.
    pub(crate) fn floating_ip(&self, name: &ServiceName) -> Option<&FloatingIp> {
        let service = self.spec.as_ref()?.services.get(name)?;
        if self.standby.is_some() || !service.daemon {
            return None;
        }
        service.gateway.as_ref()?.floating_ip.as_ref()
    }

    /// Returns the nodes that elect the holder of a service's floating IP, if it has one.
    ///
    /// Lost nodes are included: if only its agent is down, a node that got no more advertisements would claim the address.
    pub(crate) fn vrrp_peers(&self, name: &ServiceName) -> Vec<Name> {
        if self.floating_ip(name).is_none() {
            return Vec::new();
        }
        let replicas = self.placed.placement().service(name.as_str());
        replicas.map(|(_, assignment)| assignment.node.clone()).take(FloatingIp::MAX_PEERS).collect()
    }

    /// Returns the VRRP peers of all gateways on `node`. Their configs have its address.
    pub(in crate::state) fn vrrp_peers_of_node(&self, node: &Name) -> Vec<Name> {
        self.placed.on_node(node.as_str()).flat_map(|(replica, _)| self.vrrp_peers(&replica.service)).collect()
    }

    pub(in crate::state) fn fill_vrrp_peers(&self, config: &mut NodeConfig) {
        for (name, planned) in &mut config.gateways {
            let peers = self.vrrp_peers(name);
            if peers.contains(&config.node) {
                let records = peers.iter().filter_map(|peer| self.nodes.get(peer));
                planned.vrrp_peers = records.map(|record| record.address.clone()).collect();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_spec::{FloatingIp, Gateway, Run};

    use crate::state::sample::{Sample, name, spec, time};

    #[test]
    fn peers_follow_the_placement_and_a_standby_has_none() {
        let mut declared = spec(&["n1", "n2"], &[("public", "a", 0)]);
        let service = declared.services.get_mut("public").unwrap();
        service.daemon = true;
        service.unit.run = Run::Gateway {};
        let floating_ip = Some(FloatingIp::new([203, 0, 113, 10].into()));
        let domain = Some("example.com".into());
        service.gateway = Some(Arc::new(Gateway { floating_ip, domain, ..Gateway::default() }));
        let mut sample = Sample::with(&["n1", "n2"], &declared);
        let peers = |sample: &Sample| {
            let generation = sample.state.node_config(&name("n1")).unwrap();
            assert_eq!(generation.hash, generation.config.hash(), "each change starts a generation");
            generation.config.gateways["public"].vrrp_peers.clone()
        };
        sample.place("public/0", "n1");
        sample.place("public/1", "n2");
        assert_eq!(peers(&sample).len(), 2);
        sample.register("n2", "10.9.9.9");
        assert_eq!(peers(&sample)[1], "10.9.9.9");
        sample.remove("public/1");
        assert_eq!(peers(&sample).len(), 1);
        sample.state.standby = Some(time(1));
        sample.state.refresh_node_configs([&name("n1")]);
        assert!(peers(&sample).is_empty());
    }
}
