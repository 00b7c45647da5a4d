use icefield_api::{ArchivedLog, ArchivedLogs, SCHEMA};
use icefield_spec::ServiceName;

use crate::State;
use crate::observe::Observations;

/// Returns the logs of replicas of `service` that no longer run where they were, as the nodes have reported them.
pub fn archived_logs(state: &State, seen: &Observations, service: &ServiceName) -> ArchivedLogs {
    let mut logs = Vec::new();
    for (node, observed) in seen.nodes() {
        for replica in observed.archived_logs.iter().filter(|replica| replica.service == *service) {
            if state.placed.get(replica).is_none_or(|assignment| assignment.node != *node) {
                logs.push(ArchivedLog { index: replica.index, node: node.clone() });
            }
        }
    }
    logs.sort();
    ArchivedLogs { schema: SCHEMA, logs }
}
