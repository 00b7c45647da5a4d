//! The network access of builds and fetches.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs as _};

use icefield_api::operations::GetCaller;
use icefield_command::CommandError;
use icefield_command::client::{NO_WAIT, applied_spec};
use icefield_datapath::{BuildAccess, Netlink, NodeAddresses};
use icefield_spec::{Isolation, Name, Quota, Run, StackName};
use reqwest::Url;

use super::Pipeline;
use crate::Network;

impl Pipeline<'_> {
    /// Returns the destinations that the deploying user's builds of `stack` may reach. A cluster-wide deployer could run the same code
    /// on the nodes, so it is held to the team's policy only if that distrusts the code.
    pub(super) fn build_access(&self, stack: Option<&StackName>) -> Result<BuildAccess, CommandError> {
        let Self { session, client, .. } = self;
        let Some(stack) = stack else { return Ok(BuildAccess::Operator) };
        let spec = session.wait(applied_spec(client))?;
        let quota = spec.quota_of(stack.namespace().as_ref().map_or("", Name::as_str), stack.team().as_str());
        let Quota { egress, isolation, .. } = quota.cloned().unwrap_or_default();
        if isolation != Isolation::Vm
            && (self.build_settings.sandbox.network != Network::Outside
                || session.wait(client.call(GetCaller, [], &()))?.namespaces.is_empty())
        {
            return Ok(BuildAccess::Operator);
        }

        let own = Netlink::open().and_then(|netlink| netlink.ipv4_addresses());
        let own = own.map_err(|error| CommandError::caused_by("cannot list the server's addresses", &error))?;
        let mut all: BTreeSet<IpAddr> = own.into_iter().map(IpAddr::V4).collect();
        for host in session.wait(client.status(None, NO_WAIT))?.nodes.into_iter().filter_map(|node| node.address) {
            // The name of a node that is gone must not stop all builds.
            all.extend((host.as_str(), 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip()));
        }
        let gateways = spec
            .services
            .values()
            .filter(|service| matches!(service.unit.run, Run::Gateway {}) && service.namespace.is_none());
        let ports = gateways.flat_map(|gateway| gateway.unit.ports.values()).filter_map(|port| port.number());
        let mut public_ports: BTreeSet<_> =
            ports.flat_map(|port| all.iter().map(move |address| (*address, port))).collect();
        // The operator has chosen the mirror for all builds. If it cannot be resolved, the pull says so.
        let mirror = self.build_settings.build.registry_mirror.as_deref().and_then(|url| Url::parse(url).ok());
        let mirror = mirror.and_then(|url| url.socket_addrs(|| None).ok()).unwrap_or_default();
        public_ports.extend(mirror.iter().map(|address| (address.ip(), address.port())));
        Ok(BuildAccess::Team {
            egress,
            range: spec.network.unwrap_or_default().range,
            nodes: NodeAddresses { all, public_ports },
        })
    }
}
