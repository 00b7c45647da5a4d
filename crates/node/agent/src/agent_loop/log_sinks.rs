//! The part of the agent's loop that tells the tasks of log sinks what to send.

use super::AgentLoop;
use super::runs::authorities;
use crate::log_sinks::NodeContext;
use crate::{AgentConfig, ServiceUsers};

/// The number of the user "nobody".
const NOBODY: u32 = 65_534;

/// Returns what log sinks need to know of the node.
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
    /// Starts, changes and ends the tasks as the current generation and its replicas need it.
    pub(super) fn update_log_sinks(&mut self) {
        let Some(plan) = self.generation.plan() else { return };
        let runs = &self.runs;
        self.log_sinks.update(plan, &self.requirements.secrets, &self.teams, |sink| {
            runs.iter().any(|(id, run)| run.process.is_some() && sink.covers(&id.service))
        });
    }
}
