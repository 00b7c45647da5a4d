use domain::base::Rtype;
use icefield_spec::{DOMAIN, Protocols};

use crate::service::{Replica, Service};
use crate::zone::Zone;

/// The result of looking up a name in the zone.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lookup<'a> {
    /// The name is [`DOMAIN`] itself.
    Apex,
    /// The name exists only because there are names below it.
    EmptyNonTerminal,
    /// The name of a service.
    Service(&'a Service),
    /// The name of a replica.
    Replica(&'a Replica),
    /// The name of a service's port.
    Port(&'a Service, &'a str),
    /// The reverse name of an address, with the full name of its owner.
    Pointer(&'a str),
    /// The name belongs to a service whose endpoints have not been fetched.
    Listed,
    /// The name does not exist.
    NxDomain,
}

impl Lookup<'_> {
    /// True unless the answer depends on the address of a node whose host name has not been resolved yet.
    pub(crate) fn is_resolved(&self) -> bool {
        match self {
            Self::Service(service) | Self::Port(service, _) => !service.is_unresolved(),
            Self::Replica(replica) => !replica.addresses.is_empty(),
            Self::Listed => false,
            Self::Pointer(_) | Self::Apex | Self::EmptyNonTerminal | Self::NxDomain => true,
        }
    }
}

impl Zone {
    /// Looks up the name with these labels, which are in lower case and without the root label. Returns `None` if the name
    /// is for the upstream resolvers. `not_public` is true if they are known not to have it.
    pub(crate) fn lookup<'a>(&'a self, labels: &[&'a str], rtype: Rtype, not_public: bool) -> Option<Lookup<'a>> {
        if let Some((&DOMAIN, inner)) = labels.split_last() {
            return Some(self.in_domain(inner));
        }
        let view = self.view.as_ref()?;
        match view.lookup(labels) {
            // This can only mean a service. A program that waits for it must not also wait for an upstream.
            None if labels.len() == 1 && matches!(rtype, Rtype::A | Rtype::AAAA) => Some(Lookup::NxDomain),
            None if not_public => view.lookup_ambiguous(labels),
            found => found,
        }
    }

    /// Looks up the labels before [`DOMAIN`].
    fn in_domain<'a>(&'a self, inner: &[&'a str]) -> Lookup<'a> {
        let Some((last, before)) = inner.split_last() else { return Lookup::Apex };
        let is_own = self.cluster.as_ref().is_some_and(|cluster| cluster == last);
        // `web.prod.icefield` has the short form `web.icefield` in its own cluster. If a service or namespace has the same
        // name as the cluster, or a service has a number as its name, the long form takes precedence.
        let long = if is_own && !before.is_empty() { self.in_cluster(before) } else { None };
        match long.or_else(|| self.view.as_ref()?.lookup_own(inner)).or_else(|| self.in_cluster(inner)) {
            Some(found) => found,
            None if before.is_empty() && (is_own || self.has_namespace(last)) => Lookup::EmptyNonTerminal,
            None if is_own && matches!(before, [namespace] if self.has_namespace(namespace)) => {
                Lookup::EmptyNonTerminal
            }
            None => Lookup::NxDomain,
        }
    }

    /// Looks up the labels before the cluster's name; `None` if they match no known service.
    fn in_cluster<'a>(&'a self, labels: &[&'a str]) -> Option<Lookup<'a>> {
        self.by_service_name(labels).or_else(|| self.overlay_names.lookup(labels))
    }

    fn by_service_name<'a>(&'a self, labels: &[&'a str]) -> Option<Lookup<'a>> {
        let (last, before) = labels.split_last()?;
        // Neither an index nor a port is a valid name for a namespaced service.
        if let Some((name, before)) = before.split_last()
            && !name.starts_with('_')
            && !name.bytes().all(|byte| byte.is_ascii_digit())
        {
            if let Some(service) = self.service_of(last, name) {
                return Some(of_service(service, before));
            }
            let is_host_name = name.rsplit_once('-').is_some_and(|(service, _)| service == *last);
            if !is_host_name {
                return None;
            }
        }
        Some(of_service(self.service(last)?, before))
    }
}

/// Looks up the labels before a service's name.
pub(crate) fn of_service<'a>(service: &'a Service, before: &[&'a str]) -> Lookup<'a> {
    match before {
        _ if service.is_unloaded => Lookup::Listed,
        [] => Lookup::Service(service),
        ["_tcp" | "_udp"] => Lookup::EmptyNonTerminal,
        [port, protocol @ ("_tcp" | "_udp")] => match port.strip_prefix('_') {
            Some(port) if service.has_port(port, if *protocol == "_udp" { Protocols::Udp } else { Protocols::Tcp }) => {
                Lookup::Port(service, port)
            }
            _ => Lookup::NxDomain,
        },
        [label] => service.replica(label).map_or(Lookup::NxDomain, Lookup::Replica),
        _ => Lookup::NxDomain,
    }
}
