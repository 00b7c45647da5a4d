use std::io;

use icefield_infra::Infrastructure;
use icefield_spec::{Name, Quota, Spec, StackName};
use serde::{Deserialize, Serialize};

/// The context for evaluating a team's stack, which covers only part of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TeamContext {
    /// The stack that the file defines.
    pub stack: StackName,
    /// The namespace of everything in the file.
    pub namespace: Name,
    /// The applied spec. The file's references and rules are checked against it.
    pub applied: Spec,
}

impl TeamContext {
    /// Creates the context of `stack` in a cluster with the spec `applied`.
    ///
    /// # Errors
    /// The name of the stack's namespace would be too long.
    pub fn new(stack: &StackName, applied: Spec) -> io::Result<Self> {
        let namespace = stack
            .namespace()
            .map_err(|error| io::Error::other(format!("cannot derive a namespace for stack {stack}: {error}")))?;
        Ok(Self { stack: stack.clone(), namespace, applied })
    }

    /// Returns the limits and grants of the stack's namespace.
    pub fn quota(&self) -> Option<&Quota> {
        self.applied.quota_of(self.namespace.as_str(), self.stack.team().as_str())
    }

    pub(crate) fn may_run_host_processes(&self) -> bool {
        self.quota().is_some_and(|quota| quota.host_processes)
    }

    /// Returns the applied spec with the services, jobs and log sinks of `file` in the place of the stack.
    pub(crate) fn merged_spec(&self, file: &Spec) -> Spec {
        self.applied.clone().with_stack(Some(&self.stack), file.clone().into_workloads())
    }

    /// Returns the services, jobs and log sinks of `file` with the fleet's machines, which they must be built for.
    pub(crate) fn stack_spec(&self, file: Spec) -> Spec {
        let Spec { cluster, nodes, pools, .. } = &self.applied;
        Spec { cluster: cluster.clone(), nodes: nodes.clone(), pools: pools.clone(), ..file.into_workloads() }
    }
}

/// Returns a note about fleet-only declarations in a team's file. They are ignored rather than rejected, so that the same file works with
/// `icefield dev`.
pub(crate) fn ignored_note(file: &Spec, infrastructure: &Infrastructure) -> Option<String> {
    let kinds = [
        ("cluster(backup)", file.backup.is_some()),
        // Every file for `icefield dev` has one node, including the generated ones.
        ("node()", file.nodes.len() > 1),
        ("pool()", !file.pools.is_empty() || !infrastructure.kubernetes.is_empty()),
        ("base()", !file.bases.is_empty()),
        ("namespace()", !file.namespaces.is_empty()),
        ("placement()", file.policy != Default::default()),
        ("push()", file.push.is_some()),
        ("network()", file.network.is_some()),
        ("telemetry()", file.telemetry.is_some()),
        ("mesh()", file.mesh.is_some()),
        ("flow()", !infrastructure.network.flows.is_empty()),
        ("terraform()", infrastructure.uses_terraform()),
    ];
    let kinds: Vec<&str> = kinds.into_iter().filter_map(|(kind, is_there)| is_there.then_some(kind)).collect();
    (!kinds.is_empty()).then(|| format!("ignored because only the fleet's stack declares them: {}", kinds.join(", ")))
}
