use proptest::prelude::*;

use super::State;
use crate::sample::{Draw, draws, problem};
use crate::{Problem, Rule, evaluate};

/// Returns the cost by the definitions, and by how much capacities are exceeded and other rules are violated.
fn truth(problem: &Problem, state: &State<'_>) -> (crate::Cost, (i64, i64)) {
    let (cost, violations) = evaluate(problem, &state.layout()).unwrap();
    let is_capacity = |rule: &Rule| matches!(rule, Rule::Capacity { .. });
    let (capacity, others): (Vec<_>, Vec<_>) = violations.iter().partition(|violation| is_capacity(&violation.rule));
    let sum = |violations: Vec<&crate::Violation>| violations.iter().map(|violation| violation.by).sum();
    (cost, (sum(capacity), sum(others)))
}

fn violations_of(state: &State<'_>) -> (i64, i64) {
    (state.excess, state.broken)
}

fn start<'p>(draw: &mut Draw, problem: &'p Problem) -> State<'p> {
    let layout: Vec<Option<u32>> = problem.replicas.iter().map(|_| draw.place(problem)).collect();
    State::new(problem, &layout).unwrap()
}

/// Returns the cost with the penalty for exceeded capacities, computed from the free amounts of the nodes.
fn penalized_cost(state: &State<'_>) -> i64 {
    let excess = state.free.chunks(state.penalty.len()).flat_map(|free| free.iter().zip(&state.penalty));
    state.cost().amount + excess.map(|(free, penalty)| (-free).max(0) * penalty).sum::<i64>()
}

/// Checks the prediction for a change that may exceed capacities: it includes the penalty, and there is one if there is
/// one for the strict change.
fn check_lenient(before: &State<'_>, after: &State<'_>, predicted: Option<i64>, strict: Option<i64>) {
    assert!(predicted.is_some() || strict.is_none());
    if let Some(change) = predicted {
        assert_eq!(penalized_cost(after) - penalized_cost(before), change);
        assert!(after.broken <= before.broken);
    }
}

/// Checks that a predicted change in cost is right and that the change breaks nothing. If nothing was predicted, the
/// change must break something.
fn check_prediction(before: &State<'_>, after: &State<'_>, predicted: Option<i64>, may_refuse: bool) {
    let (excess, broken) = violations_of(before);
    let (more_excess, more_broken) = violations_of(after);
    match predicted {
        Some(change) => {
            assert_eq!(after.cost().amount - before.cost().amount, change);
            assert!(
                more_excess <= excess && more_broken <= broken,
                "{:?} became {:?}",
                violations_of(before),
                violations_of(after)
            );
        }
        None => assert!(may_refuse || !before.is_valid() || !after.is_valid(), "refused what is valid"),
    }
}

fn moved<'p>(state: &State<'p>, places: &[(u32, u32)]) -> State<'p> {
    let mut after = state.clone();
    for (replica, _) in places {
        after.take(*replica);
    }
    places.iter().for_each(|(replica, node)| after.put(*replica, *node));
    after
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    #[test]
    fn incremental_costs_match_full_evaluation(mut draw in draws()) {
        let problem = problem(&mut draw);
        let mut state = start(&mut draw, &problem);
        for _ in 0..12 {
            prop_assert_eq!((state.cost(), violations_of(&state)), truth(&problem, &state));
            let replica = draw.below(problem.replicas.len()) as u32;
            state.take(replica);
            if let Some(node) = draw.place(&problem) {
                state.put(replica, node);
            }
        }
    }

    #[test]
    fn admits_changes_that_violate_no_rule(mut draw in draws()) {
        let problem = problem(&mut draw);
        let mut state = start(&mut draw, &problem);
        for replica in 0..problem.replicas.len() as u32 {
            let was = state.take(replica);
            for node in 0..problem.nodes.len() as u32 {
                let after = moved(&state, &[(replica, node)]);
                prop_assert_eq!(state.placement_cost_delta(replica, node).is_some(), state.admits(replica, node));
                check_prediction(&state, &after, state.placement_cost_delta(replica, node), false);
            }
            if let Some(node) = was {
                state.put(replica, node);
            }
        }
    }

    #[test]
    fn predicts_moves(mut draw in draws()) {
        let problem = problem(&mut draw);
        let mut state = start(&mut draw, &problem);
        // Use mostly layouts that break nothing, since in others many changes are rejected.
        for replica in 0..problem.replicas.len() as u32 {
            if !state.is_valid() {
                state.take(replica);
            }
        }
        let penalty: Vec<i64> = problem.resources.iter().map(|_| draw.number(5)).collect();
        state.set_penalty(penalty);
        for _ in 0..30 {
            let first = draw.below(problem.replicas.len()) as u32;
            let second = draw.below(problem.replicas.len()) as u32;
            let to = draw.below(problem.nodes.len()) as u32;
            let Some(one) = state.node_of(first) else { continue };
            if one != to {
                let after = moved(&state, &[(first, to)]);
                check_lenient(&state, &after, state.shift_cost_delta::<false>(first, to), state.shift(first, to));
                check_prediction(&state, &after, state.shift(first, to), false);
            }
            let Some(two) = state.node_of(second).filter(|two| *two != one) else { continue };
            let linked = state.model.rules[state.model.service(first)].is_linked_with(state.model.service(second));
            let after = moved(&state, &[(first, two), (second, one)]);
            check_prediction(&state, &after, state.swap(first, second), linked);
            check_lenient(&state, &after, state.swap_cost_delta::<false>(first, second), state.swap(first, second));
            if to != one && to != two {
                let after = moved(&state, &[(first, two), (second, to)]);
                check_prediction(&state, &after, state.chain(first, second, to), linked);
                let strict = state.chain(first, second, to);
                check_lenient(&state, &after, state.chain_cost_delta::<false>(first, second, to), strict);
            }
            // Go on from the changed layout, so that the test also passes through layouts that exceed capacities.
            if state.shift_cost_delta::<false>(first, to).is_some() {
                state = moved(&state, &[(first, to)]);
            }
        }
    }
}
