//! Cross-node traffic of groups of communicating services, with and without traffic-aware placement.

use std::collections::BTreeMap;

use clap::Args;
use icefield_placement::{Change, ChangeKind, Effort, Engine, Placement};
use icefield_spec::{Bytes, Name, ServiceName, Spread};
use serde::Serialize;

use super::fleet::{InitialFleet, host, name, service};
use super::up_to;
use super::violations::Violations;
use crate::random::Random;

/// The goal for the reduction of the traffic between nodes, in percent.
const GOAL: f64 = 60.0;
/// The CPU time of a node, in millicores.
const NODE_CPU: u64 = 16_000;
/// The part of the fleet's CPU time that the replicas need, in percent.
const LOAD: u64 = 70;

/// The services to place.
#[derive(Debug, Clone, Args)]
pub(crate) struct LocalityArguments {
    /// Number of groups, of 3 to 8 services each
    #[arg(long, default_value_t = 50, value_parser = up_to(1_000))]
    groups: u32,
    /// Number of changes that each search for a better layout considers
    #[arg(long, default_value_t = 20_000_000)]
    steps: u64,
    /// Seed of the services and of the search
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The traffic between nodes in four layouts of the same services.
#[derive(Debug, Serialize)]
pub(crate) struct LocalityReport {
    name: &'static str,
    nodes: usize,
    services: usize,
    replicas: u64,
    seed: u64,
    /// The first placement of an engine that does not know the traffic.
    without_cost: LayoutTraffic,
    /// The first placement of an engine that knows it.
    first_placement: LayoutTraffic,
    /// `first_placement` after a search for a better layout.
    rebalanced: LayoutTraffic,
    /// `without_cost` after the traffic is declared and a better layout is searched for.
    declared_later: LayoutTraffic,
    goal_percent_less: f64,
    /// True if `rebalanced` reaches the goal, and every layout has all replicas and breaks no hard rule.
    met: bool,
}

/// The traffic of one layout, and its errors.
#[derive(Debug, Serialize)]
struct LayoutTraffic {
    mib_per_second_between_nodes: f64,
    /// The reduction compared with the layout without the cost.
    percent_less: f64,
    /// The reduction if callers chose among all replicas alike, instead of preferring those on their node.
    percent_less_without_preference: f64,
    violations: u64,
    unplaced: u64,
}

/// Places the services in the four ways, and compares the traffic.
pub(crate) fn measure_locality(arguments: &LocalityArguments) -> LocalityReport {
    let talking = fleet(arguments);
    let mut silent = talking.clone();
    silent.services.values_mut().flatten().for_each(|demand| demand.rules.talks_to.clear());
    let place = |fleet| after(&Placement::default(), engine(fleet, &Placement::default()).solve().changes);
    let seed = arguments.seed;
    let steps = Some(arguments.steps);
    let effort = Effort { seed, threads: 1, steps, moves: None, stop: &|| false, spent: None };
    let improve = |start: &Placement| after(start, engine(&talking, start).improve(&effort, &mut |_| {}).changes);
    let blind = place(&silent);
    let first = place(&talking);
    let judge = |placement: &Placement| {
        let less =
            |local| 100.0 * (1.0 - between_nodes(&talking, placement, local) / between_nodes(&talking, &blind, local));
        LayoutTraffic {
            mib_per_second_between_nodes: between_nodes(&talking, placement, f64::min),
            percent_less: less(f64::min),
            percent_less_without_preference: less(|caller, callee| caller * callee),
            violations: Violations::of(&talking, placement, &[], true).count,
            unplaced: talking.wanted().saturating_sub(placement.len() as u64),
        }
    };
    let layouts = [&blind, &first, &improve(&first), &improve(&blind)].map(judge);
    let is_valid = layouts.iter().all(|layout| layout.violations == 0 && layout.unplaced == 0);
    let [without_cost, first_placement, rebalanced, declared_later] = layouts;
    LocalityReport {
        name: "locality",
        nodes: talking.hosts.len(),
        services: talking.services.len(),
        replicas: talking.wanted(),
        seed,
        goal_percent_less: GOAL,
        met: is_valid && rebalanced.percent_less >= GOAL,
        without_cost,
        first_placement,
        rebalanced,
        declared_later,
    }
}

/// Generates the groups. Each service calls one or two earlier ones of its group, and one in five also calls another group a
/// little. The replicas of a service must be on different nodes, and should be in different zones.
fn fleet(arguments: &LocalityArguments) -> InitialFleet {
    let mut random = Random::new(arguments.seed);
    let mut fleet = InitialFleet::default();
    let mut names: Vec<ServiceName> = Vec::new();
    let mut needed = 0;
    for _ in 0..arguments.groups {
        let first = names.len();
        let size = 3 + random.below(4) as u32;
        for member in 0..3 + random.below(6) {
            let replicas = size - 1 + random.below(3) as u32;
            let cpu = *random.one_of(&[250, 500, 1_000, 2_000]);
            let mut made = service(names.len() as u32, replicas, cpu, 1 << 29);
            made.rules.spread = vec![Spread::over("zone"), Spread { max: Some(1), ..Spread::over("node") }];
            for _ in 0..member.min(2) {
                let traffic = Bytes::new((5 + random.below(46) as u64) << 20);
                made.rules.talks_to.insert(random.one_of(&names[first..]).clone(), traffic);
            }
            if first > 0 && random.below(5) == 0 {
                let traffic = Bytes::new((1 + random.below(5) as u64) << 20);
                made.rules.talks_to.insert(random.one_of(&names[..first]).clone(), traffic);
            }
            needed += cpu * u64::from(replicas);
            // Names decide the order of placement, so they must not give the groups away.
            let own: ServiceName = name(&format!("s{}", random.below(1_000_000)), names.len() as u32);
            fleet.add_service(own.clone(), &made);
            names.push(own);
        }
    }
    for number in 0..(needed * 100).div_ceil(NODE_CPU * LOAD).max(9) {
        fleet.add_host(host(number as u32, NODE_CPU, 64 << 30));
    }
    fleet
}

fn engine(fleet: &InitialFleet, placement: &Placement) -> Engine {
    let mut engine = Engine::new();
    engine.set_placement(placement);
    for host in fleet.hosts.values() {
        engine.set_host(host.clone());
    }
    for (name, demands) in &fleet.services {
        engine.set_service(name.clone(), demands.clone());
    }
    engine
}

/// Returns `placement` with the changes applied.
fn after(placement: &Placement, changes: Vec<Change>) -> Placement {
    let mut placement = placement.clone();
    for change in changes {
        match change.kind {
            ChangeKind::Place { to } | ChangeKind::Move { to, .. } | ChangeKind::Replace { to } => {
                placement.insert(change.replica, to);
            }
            ChangeKind::Remove { .. } => {
                placement.remove(&change.replica);
            }
        }
    }
    placement
}

/// Returns the MiB per second that cross between nodes. `local` gives the part of two services' traffic that stays on a
/// node, from the shares of their replicas that are there.
fn between_nodes(fleet: &InitialFleet, placement: &Placement, local: fn(f64, f64) -> f64) -> f64 {
    let shares = |service: &ServiceName| {
        let nodes: Vec<&Name> = placement.service(service.as_str()).map(|(_, at)| &at.node).collect();
        let mut shares: BTreeMap<Name, f64> = BTreeMap::new();
        for node in &nodes {
            *shares.entry(Name::clone(node)).or_default() += 1.0 / nodes.len() as f64;
        }
        shares
    };
    let mut sum = 0.0;
    for (caller, demands) in &fleet.services {
        let own = shares(caller);
        for (callee, bytes) in demands.iter().flat_map(|demand| &demand.rules.talks_to) {
            let theirs = shares(callee);
            let stays: f64 = own.iter().filter_map(|(node, share)| Some(local(*share, *theirs.get(node)?))).sum();
            sum += bytes.get() as f64 / f64::from(1 << 20) * (1.0 - stays);
        }
    }
    sum
}
