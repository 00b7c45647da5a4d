use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::Ipv4Addr;
use std::path::Path;

use icefield_plan::Endpoint;
use icefield_runtime::data::record::{self, Durability};
use icefield_spec::{Gateway, MeshAddresses, MeshTarget, Name, Protocols, ServiceName};
use serde::{Deserialize, Serialize};

/// The addresses of the services that this node calls through the mesh.
pub(crate) type MeshTargets = BTreeMap<ServiceName, MeshAddresses>;

/// A range of addresses, divided into one block for each service.
pub(super) struct AddressRange {
    pub(super) first: Ipv4Addr,
    pub(super) prefix: u8,
    /// The number of addresses in a block.
    block: u32,
}

/// The range that the firewall redirects. It is reserved (RFC 1112), and containers and guests send it to their node.
pub(super) const REDIRECTED_RANGE: AddressRange =
    AddressRange { first: Ipv4Addr::new(244, 0, 0, 0), prefix: 6, block: 1 << 14 };
/// The loopback range, which unprivileged users can bind.
const LOOPBACK: AddressRange = AddressRange { first: Ipv4Addr::new(127, 128, 0, 0), prefix: 9, block: 1 << 8 };

/// The allocated virtual addresses. They are persisted, because running replicas have them cached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressBook {
    pub(crate) targets: MeshTargets,
    /// True if the virtual IPs are in the range that nftables redirects to the mesh proxy.
    pub(crate) is_redirected: bool,
    /// True once the proxy has run. Before that, replicas that were there before the mesh keep calling each other directly.
    pub(crate) is_published: bool,
}

impl AddressBook {
    /// Loads the allocations; `None` if the mesh was never enabled on this node.
    pub(crate) fn read(path: &Path) -> Option<Self> {
        record::read(path)
            .inspect_err(|error| tracing::warn!(%error, "cannot read the mesh addresses; allocating new ones"))
            .ok()?
    }

    pub(crate) fn write(&self, path: &Path) {
        if let Err(error) = record::write(path, self, Durability::ThisBoot) {
            tracing::warn!(%error, "cannot save the mesh addresses; they will change when the agent restarts");
        }
    }

    /// Allocates addresses for `desired`. Existing services keep theirs. Services are skipped if the range is exhausted.
    pub(crate) fn with(&self, desired: &BTreeMap<ServiceName, MeshTarget>, is_redirected: bool) -> Self {
        let range = if is_redirected { REDIRECTED_RANGE } else { LOOPBACK };
        let blocks = (1 << (32 - range.prefix)) / range.block;
        let known = |service| if self.is_redirected == is_redirected { self.targets.get(service) } else { None };
        let mut taken: BTreeSet<Ipv4Addr> = self.targets.values().map(|addresses| addresses.first).collect();
        let addresses = |(service, target)| {
            // A random block is unlikely to have been another service's a moment ago, or to be that of another node on this machine.
            let start = RandomState::new().hash_one(service) as u32 % blocks;
            let mut free =
                (start..start + blocks).map(|at| (range.first.to_bits() + at % blocks * range.block + 1).into());
            let first = known(service).map(|known| known.first).or_else(|| free.find(|first| taken.insert(*first)))?;
            let ports = ports(target, first, is_redirected);
            let MeshTarget { is_balanced, prefers_own_node, .. } = *target;
            let addresses = MeshAddresses { first, replicas: range.block - 3, ports, is_balanced, prefers_own_node };
            Some((ServiceName::clone(service), addresses))
        };
        Self { targets: desired.iter().filter_map(addresses).collect(), is_redirected, is_published: self.is_published }
    }
}

/// Returns a service's virtual port numbers. Fixed ports keep their number, unless the proxy could not bind it.
fn ports(target: &MeshTarget, first: Ipv4Addr, is_redirected: bool) -> BTreeMap<Name, u16> {
    let fixed = |number: &Option<u16>| number.filter(|number| is_redirected || *number >= 1_024);
    let mut taken: BTreeSet<u16> = target.ports.values().filter_map(fixed).collect();
    let number = |(name, number): (&Name, &Option<u16>)| {
        let usual = (is_redirected && *name == Gateway::HTTP).then_some(80);
        // These are below the ports of replicas, and do not change when the service gets another port.
        let start =
            name.as_str().bytes().fold(first.to_bits(), |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        let mut free = usual.into_iter().chain(12_000 + (start % 7_000) as u16..u16::MAX);
        Some((name.clone(), fixed(number).or_else(|| free.find(|number| taken.insert(*number)))?))
    };
    target.ports.iter().filter_map(number).collect()
}

/// Rewrites a service's endpoints to its virtual mesh `addresses`.
pub(crate) fn virtual_endpoints(addresses: &MeshAddresses, endpoints: &[Endpoint]) -> Vec<Endpoint> {
    let replace = |endpoint: &Endpoint| {
        let ports = addresses.ports.iter().filter(|(name, _)| endpoint.ports.contains_key(*name));
        let chooses = !addresses.is_balanced;
        Endpoint {
            index: endpoint.index,
            node: endpoint.node.clone(),
            address: addresses.of(endpoint.index).to_string(),
            ports: ports.clone().map(|(name, number)| (name.clone(), *number)).collect(),
            protocols: ports.map(|(name, _)| (name.clone(), Protocols::Tcp)).collect(),
            zone: if chooses { endpoint.zone.clone() } else { None },
            weight: if chooses { endpoint.weight } else { None },
        }
    };
    endpoints.iter().map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_keep_their_addresses_and_share_none() {
        let ports = [("http", None), ("sql", Some(5_432))].map(|(name, number)| (Name::new(name).unwrap(), number));
        let target = MeshTarget { ports: ports.into(), is_balanced: false, prefers_own_node: false };
        let desired = |count| (0..count).map(|at| (format!("s{at}").parse().unwrap(), target.clone())).collect();
        let few = AddressBook::default().with(&desired(10), true);
        let full = few.with(&desired(4_100), true);
        assert!(few.targets.iter().all(|(service, addresses)| full.targets[service] == *addresses));
        let firsts: BTreeSet<Ipv4Addr> = full.targets.values().map(|addresses| addresses.first).collect();
        assert_eq!((firsts.len(), full.targets.len()), (4_096, 4_096));
        assert_eq!(few.targets["s0"].ports.values().copied().collect::<Vec<_>>(), [80, 5_432]);
        assert!(few.with(&desired(1), false).targets["s0"].first.is_loopback());
    }
}
