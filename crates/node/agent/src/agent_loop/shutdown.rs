//! The part of the agent's loop that ends the agent, with its replicas or without them.

use icefield_cgroup::Cgroups;
use icefield_runtime::data::private;
use icefield_runtime::driver::shut_down_drivers;

use super::AgentLoop;
use super::server_link::ServerLink;

impl AgentLoop {
    /// Ends the agent after its replicas have stopped.
    pub(super) async fn stop(&mut self, link: &mut ServerLink) {
        self.generation.shut_down();
        link.disconnect().await;
        self.publish_state(link);
        link.send_leaving().await;
        for (_, run) in self.runs.iter() {
            Cgroups::remove(&run.spec.groups);
            if let Some(units) = &run.spec.units {
                units.uninstall();
            }
            if !run.spec.once {
                // The next agent would take this end for a failure. The record of a job stays, so that it is not run again.
                let _ = std::fs::remove_file(run.dirs.process());
            }
        }
        self.remove_mesh();
        private::clear(&self.launcher.dirs);
        let dirs = self.launcher.dirs.clone();
        let _ = tokio::task::spawn_blocking(move || shut_down_drivers(&dirs)).await;
    }

    /// Ends the agent and leaves its replicas to the next one. Singletons may run on for as long as the change of agents may take.
    pub(super) async fn leave(&mut self, link: &mut ServerLink) {
        self.generation.shut_down();
        link.disconnect().await;
        self.publish_state(link);
        if let Some(until) = link.send_returning().await {
            self.extend_deadline(until);
        }
    }
}
