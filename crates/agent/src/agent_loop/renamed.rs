//! Replicas that go on under another name, because their cluster has begun to name services with their namespaces.

use std::os::unix::fs::symlink;

use icefield_plan::{PlannedReplica, ReplicaId};

use super::AgentLoop;

impl AgentLoop {
    /// Gives replicas that were started as `web/0` the name `shop/web/0` if the plan calls them so now. Their processes run on,
    /// and keep their folders.
    pub(super) fn rename_replicas(&mut self) {
        let Some(plan) = self.generation.plan() else { return };
        let mut renamed = Vec::new();
        for (id, planned) in &plan.replicas {
            if let Some(other) = self.launcher.home.former_owner(id) {
                tracing::info!(replica = %other, "restarted, because {id} needs the folder that it still uses");
                self.state.restart(&other);
            }
            let former = ReplicaId::new(id.service.in_namespace(None), id.index);
            let is_same = former != *id
                && !plan.replicas.contains_key(&former)
                && self.state.revision(id).is_none()
                && self.state.revision(&former) == Some(planned.revision);
            // A replica whose first files are being made has no process yet, and may as well begin anew.
            if is_same && (self.runs.get(&former).is_some() || !self.renderer.is_busy(&former)) {
                renamed.push((former, id.clone(), planned.clone()));
            }
        }
        for (from, to, planned) in renamed {
            self.rename_replica(&from, &to, &planned);
        }
    }

    fn rename_replica(&mut self, from: &ReplicaId, to: &ReplicaId, planned: &PlannedReplica) {
        let home = &self.launcher.home;
        if let Err(error) = home.rename(from, to) {
            tracing::warn!(replica = %to, %error, "cannot take over {from}, so it is started anew");
            return;
        }
        // The process still reads the endpoints of the services that it uses at the former paths.
        let unit = self.generation.plan().and_then(|plan| plan.units.get(&planned.revision));
        for used in unit.into_iter().flat_map(|planned| &planned.unit.uses) {
            let before = home.endpoints_of(&from.service, used);
            let now = home.endpoints_of(&to.service, used);
            if !before.exists()
                && let Err(error) = symlink(now, &before)
            {
                tracing::warn!(replica = %to, %error, "it is not told of changes of {used} until it is restarted");
            }
        }
        tracing::info!(replica = %to, "goes on, and was called {from} before");
        self.launcher.accounts.rename(&from.service, &to.service);
        self.runs.rename(from, to, self.launcher.home.replica(to));
        self.state.rename(from, to);
    }
}
