use std::net::IpAddr;

use icefield_api::{AgentUrl, Heartbeat, NodeProblem, NodeProblemKind};
use icefield_spec::{Host, Name};

use crate::State;
use crate::state::NodeRecord;

/// The reason why a node's advertised address is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressRejection {
    /// A URL does not use TLS.
    #[error("invalid agent URL {0}: this cluster requires https")]
    Plain(AgentUrl),
    /// WireGuard could not tell it from another node.
    #[error(
        "node {0} has the same WireGuard key; if this machine is a clone, delete network/wireguard.key in its agent's directory"
    )]
    ForeignKey(Name),
    /// Its address is declared for another node.
    #[error("{address} is declared as the address of node {other}; give {node} its own with --address")]
    ForeignAddress {
        /// The node that has sent the heartbeat.
        node: Name,
        /// The advertised address.
        address: Host,
        /// The node that is declared with that address.
        other: Name,
    },
}

/// Validates the URLs and address that a node advertises, in a cluster with mTLS.
///
/// Servers and other nodes connect there, so the URLs of its API and its cache must be on the machine that sends the
/// heartbeat: at its [`Heartbeat::address`], or at `from`, the address that the heartbeat came from. A URL elsewhere is
/// removed, and the node's message says so. The node then works without logs or without sharing closures.
///
/// # Errors
/// A URL is without TLS, or the address or the WireGuard key is that of another node.
pub fn check_advertised_address(
    state: &State,
    node: &Name,
    heartbeat: &mut Heartbeat,
    from: &str,
) -> Result<(), AddressRejection> {
    if state.trust.is_empty() {
        return Ok(());
    }
    if let Some(plain) = heartbeat.api.iter().chain(&heartbeat.cache).find(|url| !url.is_secure()) {
        return Err(AddressRejection::Plain(plain.clone()));
    }
    let is_new = state.nodes.get(node).is_none_or(|record| record.address != *heartbeat.address);
    if is_new && let Some(other) = declared_for(state, node, &heartbeat.address) {
        let node = node.clone();
        let address = heartbeat.address.clone();
        let other = other.clone();
        return Err(AddressRejection::ForeignAddress { node, address, other });
    }
    if let Some(other) = other_key_owner(state, node, heartbeat) {
        return Err(AddressRejection::ForeignKey(other.clone()));
    }
    if heartbeat.link.behind_nat {
        // Nobody could download from it.
        heartbeat.cache = None;
    }
    let from = from.parse().ok().map(|ip: IpAddr| Host::from(ip.to_canonical()));
    let address = heartbeat.address.clone();
    let is_own = |url: &AgentUrl| *url.host() == address || Some(url.host()) == from.as_ref();
    for (what, url) in [("API", &mut heartbeat.api), ("cache", &mut heartbeat.cache)] {
        if let Some(foreign) = url.take_if(|url| !is_own(url)) {
            let detail = format!("ignoring its {what}: {foreign} does not match the node's address {address}");
            heartbeat.problems.push(NodeProblem::new(NodeProblemKind::ForeignUrl, detail));
        }
    }
    Ok(())
}

/// Returns another node that has registered the WireGuard key in `heartbeat`.
fn other_key_owner<'s>(state: &'s State, node: &Name, heartbeat: &Heartbeat) -> Option<&'s Name> {
    let key = heartbeat.link.key.as_ref()?;
    let has_it = |record: &NodeRecord| !record.removed && record.link.key.as_ref() == Some(key);
    if state.nodes.get(node).is_some_and(has_it) {
        return None;
    }
    state.nodes.iter().find(|(_, record)| has_it(record)).map(|(name, _)| name)
}

/// Returns another node that the spec declares with this address, unless it declares `node` with it, too.
fn declared_for<'s>(state: &'s State, node: &Name, address: &Host) -> Option<&'s Name> {
    let nodes = &state.spec.as_ref()?.nodes;
    let has_it = |name: &Name| {
        let declared = nodes.get(name).and_then(|declared| declared.address.as_deref());
        declared.is_some_and(|declared| Host::new(declared).is_ok_and(|declared| declared == *address))
    };
    if has_it(node) { None } else { nodes.keys().find(|name| has_it(name)) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_pki::CertificateAuthority;

    use super::*;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{Sample, name, spec, time};

    /// Checks a heartbeat of n3 that names this URL and address. The spec declares n1 at 10.0.0.1.
    fn checked(api: &str, address: &str, from: &str) -> Result<Heartbeat, String> {
        let mut spec = spec(&["n1", "n3"], &[]);
        spec.nodes.get_mut("n1").unwrap().address = Some("10.0.0.1".into());
        let mut sample = Sample::with(&[], &spec);
        let authority = CertificateAuthority::create(&name("test"), time(1_700_000_000_000)).unwrap();
        let record = icefield_secrets::ClusterKey::generate().unwrap().seal_ca(&authority).unwrap();
        Arc::make_mut(&mut sample.state.trust).authorities.push(record);
        let mut own_message = heartbeat(Vec::new());
        own_message.api = Some(api.parse().unwrap());
        own_message.address = address.parse().unwrap();
        check_advertised_address(&sample.state, &name("n3"), &mut own_message, from)
            .map(|()| own_message)
            .map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn a_node_can_only_advertise_its_own_address() {
        let own = "https://10.0.0.3:7800";
        assert_eq!(checked(own, "10.0.0.3", "10.9.9.9").unwrap().api.unwrap().to_string(), own);
        assert!(checked(own, "n3.example", "10.0.0.3").unwrap().api.is_some());
        assert!(checked(own, "n3.example", "::ffff:10.0.0.3").unwrap().api.is_some());
        let foreign = checked("https://10.0.0.99:22", "10.0.0.3", "10.0.0.3").unwrap();
        assert_eq!(foreign.api, None);
        assert_eq!(
            foreign.problems[0].detail,
            "ignoring its API: https://10.0.0.99:22 does not match the node's address 10.0.0.3"
        );
        let plain = checked("http://127.0.0.1:8899", "127.0.0.1", "127.0.0.1").unwrap_err();
        assert!(plain.starts_with("invalid agent URL http://127.0.0.1:8899: this cluster requires https"), "{plain}");
    }

    #[test]
    fn a_node_does_not_take_the_address_that_another_is_declared_with() {
        let taken = checked("https://10.0.0.1:7800", "10.0.0.1", "10.0.0.1").unwrap_err();
        assert!(taken.contains("declared as the address of node n1"), "{taken}");
    }
}
