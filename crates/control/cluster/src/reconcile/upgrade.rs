//! Raises the cluster version after a rolling upgrade.
//!
//! From then on no machine can return to the previous release. So it waits for [`ROLLBACK_WINDOW`], unless a user's change needs it.

use icefield_api::ClusterVersion;
use icefield_pki::Identity;
use icefield_spec::Millis;

use super::controllers::Pass;
use crate::observe::Observations;
use crate::{Command, State};

/// The time after the last machine's upgrade in which all can be rolled back.
const ROLLBACK_WINDOW: Millis = Millis::new(24 * 3_600_000);

/// Some machines do not support the cluster version that a change needs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "this change needs a newer Icefield than {} may run; start or finish the upgrade with `icefield cluster upgrade`, or check that {} reachable",
    crate::count::listed(.0),
    if .0.len() == 1 { "it is" } else { "they are" }
)]
pub struct OlderMachines(Vec<Identity>);

/// Checks that the cluster has the version `required`, or can be raised to it now.
///
/// # Errors
/// The machines that are older, and the servers whose version is unknown.
pub fn check_upgrade(state: &State, seen: &Observations, required: ClusterVersion) -> Result<(), OlderMachines> {
    if required <= state.cluster_version {
        return Ok(());
    }
    let older = supported(state, seen).filter(|(_, supports)| *supports < required);
    let older: Vec<Identity> = older.map(|(machine, _)| machine).collect();
    if older.is_empty() && !seen.servers().is_empty() { Ok(()) } else { Err(OlderMachines(older)) }
}

/// Returns the newest version that each machine is known to support.
fn supported<'a>(state: &'a State, seen: &'a Observations) -> impl Iterator<Item = (Identity, ClusterVersion)> + 'a {
    // Learners count too: they apply the same log. A server that does not respond may come back downgraded.
    let servers = seen.servers().iter().map(|(name, server)| {
        let supports = server.supports.filter(|_| server.can_write());
        (Identity::Server(name.clone()), supports.unwrap_or(state.cluster_version))
    });
    // A lost node may never return. If it does and cannot read its config, that is a condition.
    let nodes = state.nodes.iter().filter(|(_, record)| !record.lost && !record.removed);
    servers.chain(nodes.map(|(name, record)| (Identity::Node(name.clone()), record.info.supports)))
}

/// Returns the command that raises the cluster version, once all machines have supported a newer one for long enough.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    // Only a sweep may look at all nodes.
    if !seen.is_sweep() || seen.servers().is_empty() {
        return None;
    }
    let is_newer = |supports: ClusterVersion| (supports > state.cluster_version).then_some(supports);
    let mut versions = supported(state, seen).map(|(_, supports)| is_newer(supports));
    let Some(to) = versions.try_fold(ClusterVersion::new(u32::MAX), |lowest, supports| Some(lowest.min(supports?)))
    else {
        pass.memory.upgradable_since = None;
        return None;
    };
    (now - *pass.memory.upgradable_since.get_or_insert(now) >= ROLLBACK_WINDOW).then_some(Command::Upgrade { to })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_api::ServerHealth;

    use super::*;
    use crate::Applied;
    use crate::reconcile::Config;
    use crate::reconcile::controllers::Findings;
    use crate::state::sample::{Sample, name, spec, time};

    #[test]
    fn the_cluster_version_becomes_the_newest_that_all_machines_have_supported_for_a_day() {
        let mut sample = Sample::with(&["n1", "lost"], &spec(&["n1", "lost"], &[]));
        sample.state.nodes.get_mut("lost").unwrap().lost = true;
        let mut seen = Observations::new(time(0));
        let (planner, memory) = &mut Default::default();
        let presence = |number| ServerHealth { supports: ClusterVersion::new(number), disk: None };
        let mut now = time(1);
        for ([s1, s2, learner], agent, older, expected) in [
            ([Some(2), Some(1), Some(1)], 2, "server/s2 server/s3", 1),
            ([Some(2), Some(2), Some(1)], 2, "server/s3", 1),
            ([Some(2), None, Some(2)], 2, "server/s2", 1),
            ([Some(2), Some(2), Some(2)], 1, "node/n1", 1),
            ([Some(3), Some(2), Some(3)], 3, "", 2),
            ([Some(3), Some(1), Some(3)], 3, "", 2),
        ] {
            let servers = [("s1", true, s1), ("s2", true, s2), ("s3", false, learner)];
            seen.record_probes(
                servers.map(|(server, is_voter, number)| (name(server), is_voter, number.map(presence))),
                now,
            );
            Arc::make_mut(&mut sample.state.nodes.get_mut("n1").unwrap().info).supports = ClusterVersion::new(agent);
            let refusal = check_upgrade(&sample.state, &seen, ClusterVersion::new(2)).err();
            let named: Vec<String> = refusal.iter().flat_map(|older| &older.0).map(ToString::to_string).collect();
            assert_eq!(named.join(" "), older);
            for (delay, may_rise) in [(0, false), (ROLLBACK_WINDOW.get() - 1, false), (1, true)] {
                now += Millis::new(delay);
                let (state, config) = (&sample.state, &Config::default());
                let command =
                    due(&mut Pass { state, seen: &seen, config, now, planner, memory, findings: Findings::default() });
                assert!(may_rise || command.is_none());
                command.into_iter().for_each(|command| sample.done(command));
            }
            assert_eq!(sample.state.cluster_version, ClusterVersion::new(expected), "{older}");
        }
        assert!(matches!(sample.command(Command::Upgrade { to: ClusterVersion::FIRST }), Applied::Unchanged(_)));
    }

    #[test]
    fn an_upgrade_starts_a_generation_where_a_config_is_derived_differently() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[]));
        sample.state.nodes.get_mut("n1").unwrap().address = "10.0.0.9".into();
        sample.done(Command::Upgrade { to: ClusterVersion::new(2) });
        assert_eq!([sample.generation("n1"), sample.generation("n2")], [2, 1]);
    }
}
