//! Computes how many machines a pool needs for current and forecast replicas.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{Forecast, ForecastStatus, NodeState, NodeStatus, ScalingBlocker, Status};
use icefield_cluster::reconcile::place_offline;
use icefield_spec::{Millis, Name, Spec, Timestamp};

/// Returns a service's peak replica count from `now` until a new machine (which takes `startup_time`) and a replica on it could start.
pub(super) fn expected_replicas(forecast: &Forecast, now: Timestamp, startup_time: Millis) -> u32 {
    if forecast.autoscale.recommend || forecast.blocker == Some(ScalingBlocker::Pinned) {
        return forecast.replicas;
    }
    // Replicas that were withdrawn for lack of capacity still count as demand.
    let unmet = forecast.need.filter(|need| *need > forecast.replicas as f32 * 1.1).map(|need| need.ceil() as u32);
    let planned = forecast
        .changes
        .iter()
        .filter(|(at, _)| {
            forecast.forecasts != ForecastStatus::Inaccurate && *at <= now + startup_time + forecast.start
        })
        .map(|(_, replicas)| *replicas);
    planned.chain(unmet).map(|replicas| forecast.autoscale.clamp(replicas)).fold(forecast.replicas, u32::max)
}

/// Restricts `spec` to schedulable nodes, and fills in the services' current resource requests.
pub(super) fn current_spec(spec: &mut Spec, status: &Status) {
    let usable = status.nodes.iter().filter(|node| is_usable(node.state));
    let usable: BTreeSet<&Name> = usable.map(|node| &node.name).collect();
    let mut counts: BTreeMap<Name, u32> = BTreeMap::new();
    for pool in spec.fleet().filter(|node| usable.contains(&node.name)).filter_map(|node| node.pool) {
        *counts.entry(pool.clone()).or_default() += 1;
    }
    spec.nodes.retain(|name, _| usable.contains(name));
    spec.pools.iter_mut().for_each(|(name, pool)| pool.count = counts.get(name).copied().unwrap_or(0));
    for own in &status.services {
        if let Some((service, size)) = spec.services.get_mut(&own.name).zip(own.size.as_ref()) {
            service.unit.cpu = size.requested.cpu;
            service.unit.memory = size.requested.memory;
        }
    }
}

/// True if a node in this state counts towards its pool. A briefly unreachable node must not be replaced.
pub(super) const fn is_usable(state: NodeState) -> bool {
    matches!(state, NodeState::Ready | NodeState::Suspect)
}

/// Returns the smallest size of `pool` within the bounds that fits as many replicas as the maximum size does. Replicas that no extra
/// machine would help thus cause no scale-up.
pub(super) fn needed_machines(spec: &Spec, pool: &Name, (mut least, mut most): (u32, u32)) -> u32 {
    let unplaced = |count: u32| {
        let mut spec = spec.clone();
        spec.pools.entry(pool.clone()).and_modify(|pool| pool.count = count);
        place_offline(&spec.resolve()).0.unplaced.len()
    };
    let unavoidable = unplaced(most);
    while least < most {
        let middle = least.midpoint(most);
        (least, most) = if unplaced(middle) <= unavoidable { (least, middle) } else { (middle + 1, most) };
    }
    most
}

/// True if a replica is unscheduled although it would fit on an empty machine of `pool`.
pub(super) fn lacks_capacity(spec: &Spec, status: &Status, pool: &Name) -> bool {
    let waiting =
        status.services.iter().filter(|service| service.replicas.iter().any(|replica| replica.node.is_none()));
    let waiting: BTreeSet<_> = waiting.map(|service| &service.name).collect();
    let mut alone = spec.clone();
    current_spec(&mut alone, status);
    alone.services.retain(|name, service| waiting.contains(name) && !service.daemon && !service.unit.is_pinned());
    alone.services.values_mut().for_each(|service| service.replicas = 1);
    (alone.nodes, alone.jobs) = Default::default();
    alone.pools.retain(|name, _| name == pool);
    needed_machines(&alone, pool, (0, 1)) == 1
}

/// True if one of `nodes` is usable, and runs nothing but daemons.
pub(super) fn any_is_empty(nodes: &[&NodeStatus], status: &Status) -> bool {
    let replicas = status.services.iter().filter(|service| !service.daemon).flat_map(|service| &service.replicas);
    let used: BTreeSet<&Name> = replicas.filter_map(|replica| replica.node.as_ref()).collect();
    nodes.iter().any(|node| is_usable(node.state) && !used.contains(&node.name))
}

#[cfg(test)]
mod tests {
    use icefield_api::{SCHEMA, ScalingPolicy};
    use icefield_spec::{Autoscale, Bytes, Cpu, Machine, Pool, Run, Service, Unit};

    use super::*;

    #[test]
    fn pool_grows_within_bounds_only_for_replicas_it_can_host() {
        let pool: Name = "web".parse().unwrap();
        let memory = Bytes::new(1 << 20);
        let mut spec = Spec::empty(pool.clone());
        spec.pools.insert(
            pool.clone(),
            Pool { count: 1, machine: Machine::new(Cpu::from_millis(1_000), Bytes::new(1 << 30)) },
        );
        for (name, replicas, millis) in [("small", 7, 400), ("huge", 1, 9_000)] {
            let unit = Unit::new(Run::Exec { command: vec![name.into()] }, Cpu::from_millis(millis), memory);
            spec.services.insert(name.parse().unwrap(), Service::new(replicas, unit));
        }
        assert_eq!([(0, 50), (6, 50), (1, 2)].map(|bounds| needed_machines(&spec, &pool, bounds)), [4, 6, 2]);
    }

    #[test]
    fn capacity_is_reserved_ahead_by_the_startup_time() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1_000);
        let forecast = Forecast {
            schema: SCHEMA,
            service: "web".parse().unwrap(),
            autoscale: Autoscale::new(1, 20),
            replicas: 3,
            proposed: None,
            need: Some(3.2),
            blocker: None,
            policy: ScalingPolicy::default(),
            start: Millis::new(10_000),
            forecasts: ForecastStatus::Used,
            judged: 0,
            too_high: 0,
            past: Vec::new(),
            expected: Vec::new(),
            changes: vec![(at(50), 2), (at(100), 8), (at(200), 12)],
        };
        let expected = |forecast: &Forecast, startup_time: u64| {
            expected_replicas(forecast, at(0), Millis::new(startup_time * 1_000))
        };
        assert_eq!([60, 90, 300].map(|startup_time| expected(&forecast, startup_time)), [3, 8, 12]);
        assert_eq!(expected(&Forecast { need: Some(1e9), ..forecast.clone() }, 0), 20);
        assert_eq!(expected(&Forecast { blocker: Some(ScalingBlocker::Pinned), ..forecast }, 300), 3);
    }
}
