//! Raises the cluster version at the end of a rolling upgrade.

use crate::observe::Observations;
use crate::{Command, State};

/// Returns the command that raises the cluster version, if every server supports a newer one and can store the command.
pub(super) fn due(state: &State, seen: &Observations) -> Option<Command> {
    // Learners count too: they apply the same log.
    let servers = seen.servers();
    if servers.values().any(|server| !server.can_write()) {
        return None;
    }
    let to = servers.values().filter_map(|server| server.supports).min()?;
    (to > state.cluster_version).then_some(Command::Upgrade { to })
}

#[cfg(test)]
mod tests {
    use icefield_api::{ClusterVersion, ServerHealth};

    use super::*;
    use crate::Applied;
    use crate::reconcile::{Config, reconcile};
    use crate::state::sample::{Sample, name, time};

    #[test]
    fn the_cluster_version_is_the_newest_that_all_servers_support() {
        let mut sample = Sample::default();
        let mut seen = Observations::new(time(0));
        let presence = |number| ServerHealth { supports: ClusterVersion::new(number), disk: None };
        for ([s1, s2, learner], expected, reason) in [
            ([Some(2), Some(1), Some(1)], 1, "only one server is upgraded"),
            ([Some(2), Some(2), Some(1)], 1, "a server without a vote counts"),
            ([Some(2), None, Some(2)], 1, "an unreachable server may come back downgraded"),
            ([Some(3), Some(2), Some(3)], 2, "all support it"),
            ([Some(3), Some(1), Some(3)], 2, "it never falls"),
        ] {
            let servers = [("s1", true, s1), ("s2", true, s2), ("s3", false, learner)];
            seen.record_probes(
                servers.map(|(server, is_voter, number)| (name(server), is_voter, number.map(presence))),
                time(1),
            );
            for command in reconcile(&sample.state, &seen, &Config::default(), time(1)) {
                sample.done(command);
            }
            assert_eq!(sample.state.cluster_version, ClusterVersion::new(expected), "{reason}");
        }
        assert!(matches!(sample.command(Command::Upgrade { to: ClusterVersion::FIRST }), Applied::Unchanged(_)));
    }
}
