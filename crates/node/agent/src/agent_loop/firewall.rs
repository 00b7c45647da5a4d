//! Delays the start of replicas until the firewall protects their ports.

use std::collections::BTreeMap;

use icefield_plan::ReplicaId;
use tokio::sync::watch;

use super::AgentLoop;
use super::server_link::set;
use crate::host::{FirewallState, NodePorts};

/// The main loop's handle to the firewall reconciler.
#[derive(Default)]
pub(super) struct NodeFirewall {
    pub(super) ports: watch::Sender<Option<NodePorts>>,
    pub(super) state: FirewallState,
}

impl AgentLoop {
    /// True if the agent keeps nftables rules in the host's network namespace.
    pub(super) fn has_ruleset(&self) -> bool {
        !self.network.link.user_mode || self.config.host.blocks_metadata || self.config.host.firewall
    }

    /// Requests the rules for the node config, and returns the replicas that wait for them, each with the reason.
    pub(super) fn request_firewall(&self) -> BTreeMap<ReplicaId, String> {
        let (Some(firewall), Some(node_config)) = (&self.firewall, self.generation.node_config()) else {
            return BTreeMap::new();
        };
        let desired = NodePorts::of(node_config, self.runs.ports());
        let waiting = node_config.replicas.iter().filter_map(|(id, replica)| {
            Some((id.clone(), firewall.state.blocked_reason(&desired, replica.ports.values().copied())?))
        });
        let waiting = waiting.collect();
        set(&firewall.ports, Some(desired));
        waiting
    }

    pub(super) fn on_firewall_changed(&mut self, state: FirewallState) {
        if let Some(firewall) = &mut self.firewall {
            firewall.state = state;
        }
        self.request_missing();
    }
}
