//! Shifts Istio's locality weights away from the zones in which a service's pods are at risk.
//!
//! Without weights, callers prefer their own zone. With them, a zone keeps the part of its calls that its pods are trusted with, and the
//! other zones share the rest.

use std::collections::BTreeMap;

use icefield_api::RiskLevel;
use serde_json::{Value, json};

use crate::manifests::{Object, keys};
use crate::model::risk_level;
use crate::{ApiError, Kubernetes};

const DISTRIBUTE: &str = "/spec/trafficPolicy/loadBalancer/localityLbSetting/distribute";

/// The ready pods of a service in one zone.
#[derive(Debug, Clone, Copy, Default)]
struct Zone {
    pods: f64,
    /// The sum of their load-balancing weights, each at most 1.
    weight: f64,
}

/// Sets or removes the weights in each DestinationRule that Icefield has applied. `apply` does not own that field, and leaves it alone.
pub(super) async fn shift_weights(
    api: &Kubernetes,
    nodes: &[Object],
    report: &mut dyn FnMut(String),
) -> Result<(), ApiError> {
    let rules = match api.list("DestinationRule", "", keys::STACK).await {
        // Istio is not installed.
        Err(error) if error.is(404) => return Ok(()),
        rules => rules?,
    };
    let nodes: BTreeMap<&str, &Object> = nodes.iter().map(|node| (node.text("/metadata/name"), node)).collect();
    let pods = api.list("Pod", "", keys::SERVICE).await?;
    let mut hosts: BTreeMap<(&str, &str), Vec<&Object>> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.is_ready_pod()) {
        let service = (pod.text("/metadata/namespace"), pod.label(keys::SERVICE).unwrap_or_default());
        hosts.entry(service).or_default().extend(nodes.get(pod.text("/spec/nodeName")));
    }
    let empty_zones: BTreeMap<String, Zone> =
        nodes.values().filter_map(|node| Some((locality(node)?, Zone::default()))).collect();
    for rule in &rules {
        let id = rule.id();
        let hosts = hosts.get(&(&id.namespace, rule.text("/spec/host"))).map_or(&[][..], Vec::as_slice);
        let weights = match zones(hosts, empty_zones.clone()) {
            Some(zones) => distribute(&zones),
            None if hosts.iter().any(|node| weight(node) < 1.0) => {
                report(format!("{id}: cannot shift traffic, because a node has no region or zone label"));
                Value::Null
            }
            None => Value::Null,
        };
        if rule.0.pointer(DISTRIBUTE).unwrap_or(&Value::Null) != &weights {
            let change =
                if weights.is_null() { "prefers the caller's zone again" } else { "shifted away from nodes at risk" };
            let balancer = json!({ "localityLbSetting": { "distribute": weights } });
            api.patch(&id, &json!({ "spec": { "trafficPolicy": { "loadBalancer": balancer } } })).await?;
            report(format!("{}/{}: traffic {change}", id.namespace, id.name));
        }
    }
    Ok(())
}

fn locality(node: &Object) -> Option<String> {
    Some(format!("{}/{}/*", node.label(keys::node_label("region"))?, node.label(keys::node_label("zone"))?))
}

fn weight(node: &Object) -> f64 {
    risk_level(|key| node.annotation(key)).map_or(1.0, RiskLevel::weight)
}

/// Adds a pod on each of `hosts` to `zones`. Returns `None` if one has no locality: Istio would send it nothing.
fn zones(hosts: &[&Object], mut zones: BTreeMap<String, Zone>) -> Option<BTreeMap<String, Zone>> {
    for node in hosts {
        let zone = zones.get_mut(&locality(node)?)?;
        zone.pods += 1.0;
        zone.weight += weight(node);
    }
    Some(zones)
}

/// Returns the value of `distribute`; null if no pod is at risk, or there is no other zone to go to.
fn distribute(zones: &BTreeMap<String, Zone>) -> Value {
    let serving: Vec<(&String, &Zone)> = zones.iter().filter(|(_, zone)| zone.pods > 0.0).collect();
    // Whole percentages cannot give each of more than a hundred zones a share.
    if !(2..=100).contains(&serving.len()) || serving.iter().all(|(_, zone)| zone.weight >= zone.pods) {
        return Value::Null;
    }
    let trust = |zone: &Zone| if zone.pods > 0.0 { zone.weight / zone.pods } else { 0.0 };
    let best = serving.iter().map(|(_, zone)| trust(zone)).fold(0.0, f64::max);
    let entry = |(from, own): (&String, &Zone)| {
        let kept = trust(own) / best;
        let elsewhere: f64 = serving.iter().filter(|(to, _)| *to != from).map(|(_, zone)| zone.weight).sum();
        let share =
            |(to, zone): &(&String, &Zone)| if *to == from { kept } else { (1.0 - kept) * zone.weight / elsewhere };
        let percents = percents(&Vec::from_iter(serving.iter().map(share)));
        json!({ "from": from, "to": BTreeMap::from_iter(serving.iter().map(|(to, _)| to).zip(percents)) })
    };
    zones.iter().map(entry).collect()
}

/// Rounds shares to percentages that add up to 100. Each is at least 1, because Istio never fails over to a zone without a weight.
fn percents(shares: &[f64]) -> Vec<u32> {
    let spare = (100 - shares.len()) as f64;
    let mut sum = 0.0;
    let mut assigned = 0;
    let round = |share: &f64| {
        sum += share;
        let before = std::mem::replace(&mut assigned, (sum * spare).round() as u32);
        1 + assigned - before
    };
    shares.iter().map(round).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(zones: &[(f64, f64)]) -> Value {
        distribute(
            &('a'..).zip(zones).map(|(name, &(pods, weight))| (name.to_string(), Zone { pods, weight })).collect(),
        )
    }

    #[test]
    fn callers_leave_a_zone_at_risk_and_stay_in_a_healthy_one() {
        let expected = json!([
            { "from": "a", "to": { "a": 11, "b": 89 } },
            { "from": "b", "to": { "a": 1, "b": 99 } },
            { "from": "c", "to": { "a": 10, "b": 90 } },
        ]);
        assert_eq!(of(&[(2.0, 0.2), (2.0, 2.0), (0.0, 0.0)]), expected);
        assert_eq!([of(&[(2.0, 2.0), (1.0, 1.0)]), of(&[(2.0, 0.2), (0.0, 0.0)])], [Value::Null, Value::Null]);
    }

    proptest! {
        /// The rules of istiod's validation, which its CRD does not have.
        #[test]
        fn weights_are_positive_and_add_up_to_100(zones in prop::collection::vec((0..9_u8, 0.1..=1.0), 0..12)) {
            let zones = Vec::from_iter(zones.into_iter().map(|(pods, trust)| (f64::from(pods), f64::from(pods) * trust)));
            for entry in of(&zones).as_array().into_iter().flatten() {
                let weights = Vec::from_iter(entry["to"].as_object().unwrap().values().map(|weight| weight.as_u64().unwrap()));
                prop_assert!(weights.iter().sum::<u64>() == 100 && !weights.contains(&0), "{}", entry);
            }
        }
    }
}
