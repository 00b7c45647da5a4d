//! The names that depend on who asks: short names, aliases and reverse lookups.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;

use icefield_spec::ServiceName;
use ipnet::Ipv4Net;

use crate::lookup::Lookup;
use crate::names::{NameIndex, short_names};
use crate::service::Service;
use crate::table::{NameTable, ServiceRecords};
use crate::zone::Zone;

/// The names of the node under Docker and Podman.
const NODE_NAMES: [&str; 2] = ["host.docker.internal", "host.containers.internal"];

/// One replica's view of the names outside the cluster's domain.
#[derive(Debug, Default)]
pub(crate) struct ReplicaView {
    /// The names from the replica's own namespace.
    own: NameIndex,
    /// The names of the node, and of services without a namespace.
    global: NameIndex,
    /// The names from other namespaces that cannot be public.
    foreign: NameIndex,
    /// The names from other namespaces that may also be public, such as `db.shop`. The public name wins.
    ambiguous: NameIndex,
    range: Option<Ipv4Net>,
    /// The full names of addresses.
    pointers: HashMap<Ipv4Addr, String>,
}

/// Returns the zone for the replica of `caller` that has `address`.
pub(super) fn zone_for(mut table: NameTable, caller: &ServiceName, address: Ipv4Addr) -> Zone {
    table.services.retain(|name, records| name == caller || records.callers.contains(caller));
    let pointers = pointers(&table);
    // Programs bind to their own name, and connect to it before they are ready.
    if let Some(own) = table.services.get_mut(caller)
        && replica_count(own) <= 1
        && !own.translates_ports
    {
        own.virtual_address = Some(address);
    }
    let view = ReplicaView::new(&table, caller, pointers);
    let mut zone = Zone::for_replica(view);
    zone.set_cluster(&table.cluster);
    zone.set_records(table.services);
    zone
}

fn replica_count(records: &ServiceRecords) -> usize {
    let ready = records.endpoints.iter().map(|endpoint| &endpoint.index);
    ready.chain(records.replicas.keys()).collect::<BTreeSet<_>>().len()
}

fn pointers(table: &NameTable) -> HashMap<Ipv4Addr, String> {
    let mut pointers = HashMap::new();
    for (service, records) in &table.services {
        let name = service.host_name(table.cluster.as_str());
        for (index, address) in &records.replicas {
            pointers.insert(*address, format!("{index}.{name}"));
        }
        if let Some(address) = records.virtual_address {
            pointers.insert(address, name);
        }
    }
    pointers.insert(table.node_address, NODE_NAMES[0].to_owned());
    pointers
}

impl ReplicaView {
    fn new(table: &NameTable, caller: &ServiceName, pointers: HashMap<Ipv4Addr, String>) -> Self {
        let mut node = Service::default();
        node.v4.push(table.node_address);
        let node = Arc::new(node);
        let mut global = Vec::from(NODE_NAMES.map(|name| (name.to_owned(), Arc::clone(&node))));
        let mut own = Vec::new();
        let mut foreign = Vec::new();
        let mut ambiguous = Vec::new();
        for (service, records) in &table.services {
            let entry = Arc::new(Service::from_records(service, records));
            let qualified = service.namespace().map(|namespace| format!("{}.{namespace}", service.name()));
            for name in short_names(service, records).into_iter().chain(qualified) {
                let names = match service.namespace() {
                    namespace if namespace == caller.namespace() => &mut own,
                    None => &mut global,
                    // Any tenant can allow() the caller, so it gets to define only names below its own namespace.
                    Some(namespace) => match name.split('.').collect::<Vec<_>>()[1..] {
                        [label, "svc"] | [label, "svc", "cluster", "local"] if label == namespace => &mut foreign,
                        [label] if label == namespace && may_be_top_level_domain(label) => &mut ambiguous,
                        [label] if label == namespace => &mut foreign,
                        _ => continue,
                    },
                };
                names.push((name, Arc::clone(&entry)));
            }
        }
        Self {
            own: NameIndex::new(own),
            global: NameIndex::new(global),
            foreign: NameIndex::new(foreign),
            ambiguous: NameIndex::new(ambiguous),
            range: Some(table.range),
            pointers,
        }
    }

    /// Looks up a name of the replica's own namespace.
    pub(crate) fn lookup_own<'a>(&'a self, labels: &[&'a str]) -> Option<Lookup<'a>> {
        self.own.lookup(labels)
    }

    /// Looks up a name that takes precedence over public DNS.
    pub(crate) fn lookup<'a>(&'a self, labels: &[&'a str]) -> Option<Lookup<'a>> {
        if let [d, c, b, a, "in-addr", "arpa"] = labels {
            let address: Ipv4Addr = format!("{a}.{b}.{c}.{d}").parse().ok()?;
            if !self.range?.contains(&address) {
                return None;
            }
            return Some(self.pointers.get(&address).map_or(Lookup::NxDomain, |name| Lookup::Pointer(name)));
        }
        [&self.own, &self.global, &self.foreign].into_iter().find_map(|names| names.lookup(labels))
    }

    /// Looks up a name that public DNS does not have.
    pub(crate) fn lookup_ambiguous<'a>(&'a self, labels: &[&'a str]) -> Option<Lookup<'a>> {
        self.ambiguous.lookup(labels)
    }
}

/// True if `label` has the syntax of a top-level domain: letters only, or Punycode. A list of them would go out of date.
fn may_be_top_level_domain(label: &str) -> bool {
    label.starts_with("xn--") || label.bytes().all(|byte| byte.is_ascii_alphabetic())
}
