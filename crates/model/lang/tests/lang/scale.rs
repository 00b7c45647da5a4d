//! Tests a large fleet that is declared by loops. `icefield-bench compile` measures how long that takes.

use crate::common::{rendered, run};

#[test]
fn a_large_fleet_is_evaluated_within_the_default_limits() {
    let evaluation = run(include_str!("../large_fleet.star"), &[]);
    assert!(evaluation.diagnostics.is_empty(), "{}", rendered(&evaluation));
    let spec = evaluation.spec.unwrap();
    assert_eq!((spec.node_count(), spec.replica_count()), (10_000, 60_000));
}
