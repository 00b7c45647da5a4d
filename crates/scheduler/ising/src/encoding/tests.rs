use icefield_optimizer::{Even, Gain, Kind, Label, Limit, Moves, Node, Replica, Resource, Service, evaluate};

use super::*;
use crate::Ising;
use crate::neighbourhood::Choice;
use crate::repair::Repair;

const NONE: Penalties = Penalties { one_hot: 0.0, load: 0.0 };

/// Returns three nodes with capacity for 10 each, and one service with a replica of each need.
fn fleet(needs: &[i64], start: &[Option<u32>]) -> Problem {
    Problem {
        resources: vec![Resource { transient: false, load_weight: 0, fills: true }],
        nodes: vec![Node { capacity: [10].into(), soft_capacity: [10].into(), size: 1_000_000 }; 3],
        labels: vec![Label { domain_of: vec![0, 1, 2], domains: 3 }],
        kinds: needs.iter().map(|need| Kind { need: [*need].into(), move_cost: 1, ..Kind::default() }).collect(),
        services: vec![Service::default()],
        replicas: (0..).zip(start).map(|(kind, start)| Replica { kind, start: *start, movable: true }).collect(),
        ..Problem::default()
    }
}

fn whole(problem: &Problem, state: &State<'_>) -> Neighbourhood {
    let mut all = Neighbourhood { nodes: vec![0, 1, 2], ..Neighbourhood::default() };
    (0..problem.replicas.len() as u32).for_each(|replica| all.add(problem, state, replica, usize::MAX));
    all
}

fn model(problem: &Problem, start: &[Option<u32>], penalties: Penalties) -> (Neighbourhood, Ising) {
    let mut state = State::new(problem, start).unwrap();
    let all = whole(problem, &state);
    let qubo = encode(problem, &mut state, &all, penalties, &|| false).unwrap();
    assert_eq!(state.layout(), start);
    (all, qubo.into_ising().unwrap())
}

fn setting(all: &Neighbourhood, layout: &[Option<u32>]) -> Vec<bool> {
    all.choices.iter().map(|Choice { replica, node }| layout[*replica as usize] == *node).collect()
}

/// Returns the layout of the lowest energy, which must be one-hot.
fn ground_layout(problem: &Problem, start: &[Option<u32>], penalties: Penalties) -> Vec<Option<u32>> {
    let (all, model) = model(problem, start, penalties);
    let settings = (0..1 << model.spins()).map(|bits| (0..model.spins()).map(|bit| bits >> bit & 1 == 1).collect());
    let energies = settings.map(|setting: Vec<bool>| (model.energy(&setting), setting));
    let (_, ground) = energies.min_by(|a, b| a.0.total_cmp(&b.0)).unwrap();
    let chosen: Vec<&Choice> =
        all.choices.iter().zip(ground).filter(|(_, bit)| *bit).map(|(choice, _)| choice).collect();
    assert!(chosen.iter().map(|choice| choice.replica as usize).eq(0..start.len()), "{chosen:?}");
    chosen.iter().map(|choice| choice.node).collect()
}

#[test]
fn the_energy_is_proportional_to_a_quadratic_cost_in_every_layout() {
    let start = [Some(0), Some(0), Some(1), Some(0)];
    let mut problem = fleet(&[1, 2, 3, 4], &start);
    problem.services[0].even.push(Even { label: 0, step: 7 });
    problem.kinds[1].gains.push(Gain { label: 0, domain: 2, points: 11 });
    problem.moves = Moves { replica: 2, ..Moves::default() };
    // A constant that is too large for the precision of `f64` must not hide the rest.
    problem.kinds[3].gains.extend((0..3).map(|domain| Gain { label: 0, domain, points: 10_i64.pow(17) * 7 }));
    let (all, model) = model(&problem, &start, NONE);
    let rise = |layout: &[Option<u32>]| {
        let cost = |layout| evaluate(&problem, layout).unwrap().0.amount;
        let energy = |layout| model.energy(&setting(&all, layout));
        ((cost(layout) - cost(&start)) as f64, energy(layout) - energy(&start))
    };
    let (cost, energy) = rise(&[Some(0); 4]);
    let unit = cost / energy;
    assert!(unit > 0.0);
    for number in 0..81 {
        let layout = [1, 3, 9, 27].map(|digit| Some(number / digit % 3));
        let (cost, energy) = rise(&layout);
        assert!((cost - unit * energy).abs() < 1e-3, "{layout:?}: {cost} against {}", unit * energy);
    }
}

#[test]
fn the_squared_load_keeps_replicas_from_crowding_a_preferred_node() {
    let start = [Some(0), Some(1), Some(2)];
    let mut problem = fleet(&[6, 6, 6], &start);
    for (kind, points) in problem.kinds.iter_mut().zip([1, 2, 3]) {
        kind.gains.push(Gain { label: 0, domain: 0, points });
    }
    assert_eq!(ground_layout(&problem, &start, Penalties { one_hot: 20.0, load: 0.0 }), [Some(0); 3]);
    let spread = ground_layout(&problem, &start, Penalties { one_hot: 20.0, load: 5.0 });
    assert_eq!((spread[2], evaluate(&problem, &spread).unwrap().1), (Some(0), Vec::new()));
}

#[test]
fn the_ground_state_places_a_replica_within_the_rules() {
    let start = [Some(0), Some(1), None];
    let mut problem = fleet(&[1, 1, 1], &start);
    problem.services[0].limits.push(Limit { label: 0, max: 1 });
    problem.moves.replica = 1;
    assert_eq!(ground_layout(&problem, &start, Penalties { one_hot: 20.0, load: 0.0 }), [Some(0), Some(1), Some(2)]);
}

#[test]
fn the_repair_serves_the_largest_replica_first() {
    let start = [Some(0), Some(1)];
    let problem = fleet(&[5, 6], &start);
    let mut state = State::new(&problem, &start).unwrap();
    let all = whole(&problem, &state);
    Repair::new(&problem, &all).apply(&mut state, &setting(&all, &[Some(2), Some(2)]));
    assert_eq!(state.layout(), [Some(0), Some(2)]);
}

#[test]
fn the_repair_improves_nothing_by_itself() {
    let start = [Some(0), Some(0)];
    let mut problem = fleet(&[1, 1], &start);
    problem.services[0].even.push(Even { label: 0, step: 100 });
    let mut state = State::new(&problem, &start).unwrap();
    let all = whole(&problem, &state);
    for setting in [vec![false; 6], vec![true; 6], setting(&all, &start)] {
        Repair::new(&problem, &all).apply(&mut state, &setting);
        assert_eq!(state.layout(), start);
    }
}
