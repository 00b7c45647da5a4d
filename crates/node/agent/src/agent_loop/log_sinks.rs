//! Keeps the log sink workers in sync with the node config.

use super::AgentLoop;
use super::runs::authorities;
use crate::log_sinks::NodeContext;
use crate::{AgentConfig, ServiceUsers};

/// The UID of `nobody`.
pub(super) const NOBODY: u32 = 65_534;

/// Builds the node context for log sinks.
pub(super) fn context(config: &AgentConfig) -> NodeContext {
    NodeContext {
        node: config.node.clone(),
        authorities: authorities(config).to_owned(),
        environment: config.base_env.clone(),
        user: matches!(config.users, ServiceUsers::Own { .. }).then_some(NOBODY),
        shim: config.shim_command.clone(),
    }
}

impl AgentLoop {
    /// Starts, reconfigures and stops the workers to match the current generation and its replicas.
    pub(super) fn update_log_sinks(&mut self) {
        let Some(node_config) = self.generation.node_config() else { return };
        let runs = &self.runs;
        self.log_sinks.update(
            node_config,
            &self.requirements.secrets,
            (&self.teams, &self.launcher.accounts),
            |sink| runs.iter().any(|(id, run)| run.process.is_some() && sink.covers(&id.service)),
        );
    }
}
