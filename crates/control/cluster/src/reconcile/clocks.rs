//! Records the grades that agents report for their clocks.

use std::collections::BTreeMap;

use super::controllers::Pass;
use crate::Command;
use crate::state::ClockGrade;

/// The maximum number of nodes in one command.
const BATCH_SIZE: usize = 1_000;

/// Returns the command that records changed clock grades. Downgrades apply immediately. Upgrades are rate-limited, so that a flapping clock
/// cannot cause replica churn.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let spec = state.spec.as_ref()?;
    let any_has_time = spec.bases.values().any(|base| base.time.is_some());
    let changes = seen.examined(state).filter_map(|(node, record, observed)| {
        // A new leader keeps the recorded grade until the node's first heartbeat.
        let reported = observed?.clock.as_deref().and_then(|clock| clock.grade());
        let grade = (any_has_time && state.has_time_source(node))
            .then(|| reported.map_or(ClockGrade::Unbounded, ClockGrade::Within));
        let must_wait = grade.is_some() && grade < record.clock && !seen.may_improve_clock(node, now);
        (grade != record.clock && !must_wait).then(|| (node.clone(), grade))
    });
    let changes: BTreeMap<_, _> = changes.take(BATCH_SIZE).collect();
    (!changes.is_empty()).then_some(Command::Clocks { at: now, changes })
}
