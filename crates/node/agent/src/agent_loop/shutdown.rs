//! Agent shutdown, with or without stopping the replicas.

use icefield_cgroup::Cgroups;
use icefield_runtime::data::private;
use icefield_runtime::driver::shut_down_drivers;

use super::AgentLoop;
use super::server_link::ServerLink;

impl AgentLoop {
    /// Completes the shutdown after all replicas have stopped.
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
                // The next agent would mistake this exit for a crash. A job keeps its record, so that it does not run again.
                let _ = std::fs::remove_file(run.dirs.process());
            }
        }
        self.remove_mesh();
        private::clear(&self.launcher.dirs);
        let dirs = self.launcher.dirs.clone();
        let _ = tokio::task::spawn_blocking(move || shut_down_drivers(&dirs)).await;
    }

    /// Shuts down and leaves the replicas for the next agent to adopt. The singletons' lease is extended to cover the restart.
    pub(super) async fn leave(&mut self, link: &mut ServerLink) {
        self.generation.shut_down();
        link.disconnect().await;
        self.publish_state(link);
        if let Some(until) = link.send_restarting().await {
            self.extend_deadline(until);
        }
    }
}
