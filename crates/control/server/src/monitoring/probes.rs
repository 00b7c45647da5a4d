//! Leader probes for what heartbeats do not cover: node reachability, and the validity of secrets and certificates.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use futures_util::future::join_all;
use icefield_api::Severity::{Page, Ticket};
use icefield_api::{Condition, ConditionKind, Reach};
use icefield_client::reach;
use icefield_cluster::observe::FindingSource;
use icefield_cluster::{State, view};
use icefield_pki::SiteCertificate;
use icefield_spec::{GatewayTls, Name, ServiceName, Timestamp};
use tokio::time::{sleep, timeout};

use crate::context::{secret_certificates, set_findings};
use crate::monitoring::Monitoring;

/// The probe interval and the handshake timeout.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of nodes probed per round, and the maximum number of failing ones retried in addition.
const NODES_PER_ROUND: usize = 64;
/// The failed handshakes in a row after which a node counts as unreachable.
const FAILURE_THRESHOLD: u32 = 3;
/// The maximum time between two checks of the secrets. A change of them is checked at once.
const SECRETS_INTERVAL: Duration = Duration::from_secs(600);

/// Tries TCP handshakes with the nodes in turn, during one term. Heartbeats go the other way, and pass through NAT and firewalls.
#[tracing::instrument(name = "node_probes", skip_all)]
pub(super) async fn watch_nodes(monitoring: &Monitoring) {
    let mut failures: BTreeMap<Name, u32> = BTreeMap::new();
    let mut last: Option<Name> = None;
    loop {
        sleep(PROBE_INTERVAL).await;
        let state = monitoring.context.group.state().await;
        let address = |node: &Name| {
            let record = state.nodes.get(node).filter(|record| !record.lost)?;
            // The tunnel to the relay begins with the node's first config.
            if record.link.behind_nat && record.hash.is_none() {
                return None;
            }
            Some(state.agent_url(node)?.to_string().split_once("://")?.1.to_owned())
        };
        let after = last.take().map_or(Bound::Unbounded, Bound::Excluded);
        let turn: Vec<&Name> =
            state.nodes.range((after, Bound::Unbounded)).map(|(node, _)| node).take(NODES_PER_ROUND).collect();
        last = turn.get(NODES_PER_ROUND - 1).copied().cloned();
        failures.retain(|node, _| address(node).is_some());
        let nodes = turn.into_iter().chain(failures.keys().take(NODES_PER_ROUND));
        let targets: BTreeMap<Name, String> = nodes.filter_map(|node| Some((node.clone(), address(node)?))).collect();
        let outcomes = join_all(targets.values().map(|address| reach(address, HANDSHAKE_TIMEOUT))).await;
        for (node, outcome) in targets.into_keys().zip(outcomes) {
            if outcome == Reach::Reachable {
                failures.remove(&node);
            } else {
                *failures.entry(node).or_default() += 1;
            }
        }
        let unreachable = failures.iter().filter(|(_, failures)| **failures >= FAILURE_THRESHOLD);
        let conditions = unreachable.filter_map(|(node, _)| Some(unreachable_node(node, &address(node)?))).collect();
        set_findings(&monitoring.context, FindingSource::Network, conditions).await;
    }
}

fn unreachable_node(node: &Name, address: &str) -> Condition {
    let message = format!("node {node} sends heartbeats, but the leader cannot connect to it at {address}");
    Condition::new(ConditionKind::NodeUnreachable, Page, format!("node/{node}"), message)
        .hint("requests to its replicas may fail, too; check its firewall and its agent's --address, or behind NAT the firewall of the relay node")
}

/// Checks the cluster key and the gateways' certificates during one term.
#[tracing::instrument(name = "secret_checks", skip_all)]
pub(super) async fn watch_secrets(monitoring: &Monitoring) {
    let mut changes = monitoring.context.group.changes();
    // The observations of a term begin a moment after it.
    sleep(Duration::from_secs(1)).await;
    loop {
        let state = monitoring.context.group.state().await;
        set_findings(&monitoring.context, FindingSource::Secrets, secret_conditions(monitoring, &state)).await;
        let secrets = state.secrets.clone();
        let gateways = gateway_tls(&state);
        drop(state);
        let changed = async {
            while changes.changed().await.is_ok() {
                sleep(Duration::from_secs(1)).await;
                let state = monitoring.context.group.state().await;
                if !std::sync::Arc::ptr_eq(&state.secrets, &secrets) || gateway_tls(&state) != gateways {
                    return;
                }
            }
            std::future::pending().await
        };
        let _ = timeout(SECRETS_INTERVAL, changed).await;
    }
}

fn gateway_tls(state: &State) -> BTreeMap<ServiceName, GatewayTls> {
    let gateways = state.spec.iter().flat_map(|spec| spec.gateways());
    gateways.filter_map(|(name, gateway)| Some((name.clone(), gateway.tls.clone()?))).collect()
}

fn secret_conditions(monitoring: &Monitoring, state: &State) -> Vec<Condition> {
    match monitoring.context.vault.cluster_key(state) {
        Ok(None) => Vec::new(),
        Ok(Some(key)) => {
            let gateways = state.spec.iter().flat_map(|spec| spec.gateways());
            let now = monitoring.context.clock.now();
            let conditions = gateways.flat_map(|(name, gateway)| {
                let certificates = secret_certificates(state, &key, name, gateway).into_iter();
                certificates.filter_map(move |(source, pem)| certificate_condition(name, &source, &pem, now))
            });
            conditions.collect()
        }
        Err(error) => {
            let name = monitoring.context.group.name();
            let message = format!("server {name} cannot decrypt the cluster's secrets and its CA: {error}");
            let condition = Condition::new(ConditionKind::SecretsUnavailable, Page, format!("server/{name}"), message);
            vec![condition.hint("its secrets.key is lost; if no other server has the key, restore a backup with --key")]
        }
    }
}

fn certificate_condition(gateway: &ServiceName, source: &str, pem: &str, now: Timestamp) -> Option<Condition> {
    let new = |kind, severity, problem: String| {
        let message = format!("the certificate of the gateway {gateway} {source} {problem}");
        Condition::new(kind, severity, format!("service/{gateway}"), message)
    };
    match SiteCertificate::from_pem(pem).and_then(|certificate| certificate.check(now).map(|()| certificate)) {
        Err(error) => Some(new(ConditionKind::CertificateInvalid, Page, format!("cannot be used: {error}"))),
        Ok(certificate) if certificate.expires_soon(now) => {
            Some(new(ConditionKind::CertificateExpiring, Ticket, view::expiry(certificate.not_after, now)))
        }
        Ok(_) => None,
    }
}
