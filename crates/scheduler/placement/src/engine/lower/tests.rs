use icefield_spec::{ReplicaIndex, Revision};

use crate::Effort;
use crate::examples::{spread, three, with};

#[test]
fn replicas_are_spread_evenly_at_the_start_of_a_rollout() {
    let mut fleet = three();
    let demand = |revision: &str, indexes: &[u32]| {
        with(|web| {
            web.revision = Revision::of(revision);
            web.indexes = indexes.iter().copied().map(ReplicaIndex::new).collect();
            web.rules.spread = vec![spread("zone", None)];
        })
    };
    // No replica has the new revision yet.
    fleet.add_service("web", [demand("two", &[]), demand("one", &[0, 1])]);
    fleet.put("web/0", "n1", "one", &[]).put("web/1", "n2", "one", &[]);
    let effort = Effort { seed: 1, threads: 1, steps: Some(10_000), moves: None, stop: &|| false, spent: None };
    let improvement = fleet.engine().improve(&effort, &mut |_| ());
    assert_eq!(improvement.changes.len(), 1, "one of the two must leave zone a: {improvement:?}");
    assert!(improvement.after < improvement.before);
}
