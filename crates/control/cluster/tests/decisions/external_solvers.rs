//! Layouts from solvers outside the servers, which are not trusted.

use icefield_api::{NodeAction, RebalanceLayout, RebalanceProblem, RebalanceProposal, Reservation, StateVersion};
use icefield_cluster::Command;
use icefield_cluster::reconcile::{Forecasts, LayoutError, check, export_problem, propose_layout};
use icefield_optimizer::{Effort, Random, improve};
use icefield_spec::{Affinity, Millis, Spread};

use crate::declare::{name, service, spec};
use crate::rebalance::crowded;
use crate::world::World;

/// Returns three nodes with capacity for eight replicas each. Twelve replicas that want to be spread are on the first two.
fn uneven() -> World {
    let mut web = service("v1", 12);
    web.rules.spread = vec![Spread::over(Affinity::same_node())];
    crowded(spec(3, &[("web", web)]))
}

/// Fetches the problem as JSON and solves it, as a client does.
fn solve(world: &World, forecasts: &Forecasts) -> RebalanceLayout {
    let json = serde_json::to_vec(&export_problem(&world.state, forecasts, Millis::default()).unwrap()).unwrap();
    let RebalanceProblem { basis, problem, layout, .. } = serde_json::from_slice(&json).unwrap();
    let effort = Effort { seed: 1, threads: 1, steps: Some(20_000), stop: &|| false, spent: None };
    let layout = improve(&problem, &layout, &effort, &mut |_| ()).unwrap().assignment;
    RebalanceLayout { basis, solver: name("mine"), layout, moves: None }
}

fn submit(world: &World, request: RebalanceLayout) -> Result<RebalanceProposal, LayoutError> {
    propose_layout(&world.state, Forecasts::default(), request)
}

#[test]
fn a_better_layout_becomes_a_proposal_within_the_limit_of_moves() {
    let world = uneven();
    let request = solve(&world, &Forecasts::default());
    let proposal = submit(&world, request.clone()).unwrap();
    assert!(proposal.after < proposal.before && proposal.changes.len() > 1, "{proposal:?}");
    assert!(proposal.changes[0].reason.contains("mine found the layout"), "{proposal:?}");
    check(&world.state, &proposal.changes).unwrap();
    assert_eq!(submit(&world, RebalanceLayout { moves: Some(1), ..request }).unwrap().changes.len(), 1);
}

#[test]
fn a_layout_keeps_the_forecast_of_its_problem() {
    let world = uneven();
    let mut request = solve(&world, &Forecasts { expected: [(name("web"), 2)].into(), ..Forecasts::default() });
    assert_eq!(submit(&world, request.clone()).unwrap().reservations.len(), 2);

    request.basis.expected = [(name("web"), u32::MAX), (name("unknown"), u32::MAX)].into();
    request.layout = vec![None; 13 + Reservation::MAX];
    assert!(matches!(submit(&world, request), Err(LayoutError::Malformed(_))));
}

#[test]
fn a_stale_layout_is_rejected() {
    let mut world = uneven();
    let mut request = solve(&world, &Forecasts::default());
    world.propose(Command::Node { at: world.time(), node: name("n1"), action: NodeAction::Cordon });
    for version in [request.basis.version, StateVersion::new(u64::MAX)] {
        request.basis.version = version;
        assert_eq!(submit(&world, request.clone()), Err(LayoutError::Stale(version)));
    }
}

#[test]
fn malformed_and_invalid_layouts_are_rejected() {
    let world = uneven();
    let request = solve(&world, &Forecasts::default());
    let error = |layout| submit(&world, RebalanceLayout { layout, ..request.clone() }).unwrap_err();
    for layout in [Vec::new(), vec![Some(0); 13], vec![Some(3); 12], vec![Some(u32::MAX); 12]] {
        assert!(matches!(error(layout), LayoutError::Malformed(_)));
    }
    assert_eq!(error(vec![Some(2); 12]), LayoutError::Rejected, "beyond the node's capacity");
    assert_eq!(error(vec![None; 12]), LayoutError::Rejected, "replicas are dropped");
}

#[test]
fn a_random_layout_is_rejected_or_can_be_executed() {
    let world = uneven();
    let mut request = solve(&world, &Forecasts::default());
    let mut random = Random::new(1);
    for _ in 0..200 {
        request.layout.fill_with(|| Some(random.below(3) as u32));
        match submit(&world, request.clone()) {
            Ok(proposal) => {
                assert!(proposal.after <= proposal.before && check(&world.state, &proposal.changes).is_ok())
            }
            Err(error) => assert_eq!(error, LayoutError::Rejected),
        }
    }
}
