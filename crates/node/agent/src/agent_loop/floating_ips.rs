//! Keeps the supervisors of floating IPs in sync with the node config, and collects their reports.

use std::time::Duration;

use icefield_agent_core::Moment;
use icefield_api::FloatingIpReport;
use icefield_plan::{PlannedGateway, PlannedReplica, ReplicaId};
use icefield_runtime::network::Ruleset;
use icefield_spec::{FloatingIp, Gateway};

use super::AgentLoop;
use super::log_sinks::NOBODY;
use crate::floating_ip::{FloatingIpConfig, FloatingIpDir, FloatingIpError, HookConfig};

/// The polling interval on nodes that have floating IPs. Failover does not depend on it.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct FloatingIps {
    pub(super) reports: Vec<FloatingIpReport>,
    pub(super) next_sync: Option<Moment>,
}

impl AgentLoop {
    pub(super) fn check_floating_ips(&mut self) {
        let now = self.now();
        if self.floating_ips.next_sync.take_if(|due| *due <= now).is_some() {
            self.sync_floating_ips();
        }
    }

    pub(super) fn sync_floating_ips(&mut self) {
        let Some(node_config) = self.generation.node_config() else { return };
        let host = &self.launcher.drivers.host;
        let mut reports = Vec::new();
        for (id, replica) in &node_config.replicas {
            let Some(planned) = node_config.gateways.get(&id.service) else { continue };
            let Some(floating) = &planned.gateway.floating_ip else { continue };
            if planned.vrrp_peers.is_empty() {
                continue;
            }
            let directory = FloatingIpDir::new(&self.launcher.dirs, floating.address);
            let config = self.floating_ip_config(&node_config.address, id, replica, planned, floating);
            let configured = config.and_then(|config| directory.configure(&self.launcher.dirs, &config));
            // The previous config stays valid, as for an agent that has restarted and cannot get the hook's secrets.
            let started = directory.ensure_supervisor(&self.config.shim_command);
            reports.push(directory.report(configured.and(started).err()));
        }
        let mut obsolete = FloatingIpDir::list(&self.launcher.dirs);
        obsolete.retain(|directory| reports.iter().all(|report| report.address != directory.address));
        for directory in &obsolete {
            if let Err(error) = directory.remove(host) {
                tracing::warn!(address = %directory.address, %error, "cannot remove a floating IP");
            }
        }
        let is_idle = reports.is_empty() && obsolete.is_empty();
        self.floating_ips = FloatingIps { reports, next_sync: (!is_idle).then(|| self.now() + INTERVAL) };
    }

    fn floating_ip_config(
        &self,
        node_address: &str,
        id: &ReplicaId,
        replica: &PlannedReplica,
        planned: &PlannedGateway,
        floating: &FloatingIp,
    ) -> Result<FloatingIpConfig, FloatingIpError> {
        let host = &self.launcher.drivers.host;
        Ok(FloatingIpConfig {
            address: floating.address,
            interface: floating.interface.clone(),
            router_id: floating.router_id(),
            node_address: node_address.parse().map_err(|_| FloatingIpError::NodeAddress(node_address.into()))?,
            // A peer without an IP address reports that itself.
            peers: planned.vrrp_peers.iter().filter_map(|peer| peer.parse().ok()).collect(),
            replica: self.launcher.dirs.replica(id).root().to_owned(),
            ports: replica.ports.values().copied().collect(),
            http_port: replica.ports.get(Gateway::HTTP).copied(),
            keepalived: host.tool("keepalived").map_err(|_| FloatingIpError::MissingPackage("keepalived"))?,
            ruleset: Ruleset::of(host).map_err(|_| FloatingIpError::MissingPackage("nftables"))?,
            hook: if floating.hook.is_empty() { None } else { Some(self.hook_config(planned, floating)?) },
        })
    }

    fn hook_config(&self, planned: &PlannedGateway, floating: &FloatingIp) -> Result<HookConfig, FloatingIpError> {
        let mut environment = self.launcher.drivers.host.environment(&floating.env);
        environment.insert("ICEFIELD_FLOATING_IP".into(), floating.address.to_string());
        environment.insert("ICEFIELD_NODE".into(), self.config.node.to_string());
        for (variable, secret) in &floating.secret_env {
            let value = planned.secrets.get(secret).and_then(|version| self.requirements.secrets.text(*version));
            let value = value.ok_or_else(|| FloatingIpError::Secret(secret.clone()))?;
            environment.insert(variable.clone(), value.to_owned());
        }
        Ok(HookConfig { command: floating.hook.clone(), environment, user: NOBODY })
    }
}
