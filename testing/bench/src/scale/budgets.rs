//! The budgets of the servers: absolute ones, and shares of what a baseline build needs.

use super::{CHANGE_AFTER_ELECTION, FleetResult, NEW_LEADER, PLACE, Phase, ROLL_OUT};

/// Describes each budget that one of the `fleets` has missed.
pub(super) fn missed(fleets: &[FleetResult], baseline: &[FleetResult]) -> Vec<String> {
    let mut missed = Vec::new();
    for fleet in fleets {
        let mut check = |what: &str, measured: f64, budget: f64| {
            if measured > budget {
                missed.push(format!("{} nodes: {what}: {measured:.1} instead of {budget:.1}", fleet.agents));
            }
        };
        let [cpu, memory] = [fleet.rest.cpu_percent[0], fleet.rest.resident_mib[0] as f64];
        check("the leader's CPU (%)", cpu, 50.0);
        check("the leader's memory (MiB)", memory, 2_048.0);
        check("a follower's CPU (%)", fleet.rest.cpu_percent[1..].iter().copied().fold(0.0, f64::max), 25.0);
        for &Phase { name, seconds, elections, nodes_lost, .. } in &fleet.phases {
            match name {
                ROLL_OUT => {}
                CHANGE_AFTER_ELECTION => check(&format!("{name} (s)"), seconds, 10.0),
                _ => check(&format!("{name} (s)"), seconds, 60.0),
            }
            check(&format!("{name}: nodes lost"), nodes_lost as f64, 0.0);
            if ![NEW_LEADER, CHANGE_AFTER_ELECTION].contains(&name) {
                check(&format!("{name}: elections"), elections as f64, 0.0);
            }
        }
        if let Some(before) = baseline.iter().find(|before| before.agents == fleet.agents) {
            check("a third of the baseline's CPU (%)", cpu, before.rest.cpu_percent[0] / 3.0);
            check("two thirds of the baseline's memory (MiB)", memory, before.rest.resident_mib[0] as f64 * 2.0 / 3.0);
            for phase in [PLACE, NEW_LEADER] {
                let what = format!("a third of the baseline's {phase} (s)");
                check(&what, fleet.seconds(phase), before.seconds(phase) / 3.0);
            }
        }
    }
    missed
}
