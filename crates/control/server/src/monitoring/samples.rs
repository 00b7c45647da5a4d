//! The samples that nodes send.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Bound;
use std::sync::atomic::Ordering;

use icefield_api::{NodeSample, SampleResponse};
use icefield_cluster::State as Agreed;
use icefield_spec::{Millis, Name, ServiceName};

use crate::monitoring::Monitoring;

/// Records a node's sample on the leader, and returns when and what to sample next.
pub(crate) async fn take_sample(monitoring: &Monitoring, node: &Name, mut sample: NodeSample) -> SampleResponse {
    let state = monitoring.context.group.state().await;
    let spec = match state.spec.as_ref() {
        Some(spec) if state.nodes.contains_key(node) => spec,
        _ => {
            return SampleResponse { next: Millis::new(2_000), ..SampleResponse::default() };
        }
    };
    let mut placed: Vec<_> = state.placed.on_node(node.as_str()).map(|(replica, _)| replica).collect();
    placed.sort();
    let has_path = sample.path.is_some();
    if let Some(hardware) = sample.hardware {
        monitoring.compare_clock(node, hardware.clock, monitoring.context.clock.now());
        monitoring.hardware().add(node, hardware, monitoring.context.clock.now());
    }
    let gateway = |service: &ServiceName| Some((service.clone(), spec.gateway(service)?));
    let mut gateways: BTreeMap<_, _> = placed.iter().filter_map(|replica| gateway(&replica.service)).collect();
    // A team can forge the counts of its own gateway, and must not burn the error budgets of others with them.
    let team = |service: &ServiceName| spec.declared_by.get(service).map(|stack| stack.team());
    gateways.retain(|name, gateway| {
        team(name).is_none() || gateway.services().into_iter().all(|backend| team(backend) == team(name))
    });
    // A node may be compromised, so it counts only for what its gateways route to.
    let backends: BTreeSet<&ServiceName> = gateways.values().flat_map(|gateway| gateway.services()).collect();
    for (service, routed) in std::mem::take(&mut sample.routed) {
        if backends.contains(&service) {
            monitoring.recorder().add_routed(service, routed);
        }
    }
    monitoring.recorder().add(node, &placed, sample);
    let scrape = placed
        .iter()
        .filter_map(|replica| Some((replica.service.clone(), spec.services.get(&replica.service)?.metrics.clone()?)));
    // Nodes are staggered over the first two thirds of a step, so that samples arrive spread out and before it closes.
    let step = u64::from(monitoring.step.load(Ordering::Relaxed)) * 1_000;
    let time = monitoring.context.clock.now().millis();
    let next = (time / step + 1) * step + hash(node) % (step * 2 / 3);
    let is_due = !has_path || next / 60_000 != next.saturating_sub(step) / 60_000;
    let peer = is_due.then(|| peer_of(&state, node, hash((node, next)))).flatten();
    SampleResponse {
        next: Millis::new(next - time),
        scrape: scrape.collect(),
        gateways: gateways.into_keys().collect(),
        peer,
        traffic: state.measures_traffic(),
    }
}

fn hash(value: impl std::hash::Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Returns the address of another node's agent. `random` chooses it among the next 64.
fn peer_of(state: &Agreed, node: &Name, random: u64) -> Option<String> {
    let others = state
        .nodes
        .range::<_, Name>((Bound::Excluded(node), Bound::<&Name>::Unbounded))
        .chain(state.nodes.range::<_, Name>((Bound::Unbounded, Bound::Excluded(node))));
    let others: Vec<_> = others.take(64).filter(|(_, record)| !record.lost && !record.removed).collect();
    let (_, record) = others.get(random.checked_rem(others.len() as u64)? as usize)?;
    Some(record.api.split_once("://")?.1.to_owned())
}
