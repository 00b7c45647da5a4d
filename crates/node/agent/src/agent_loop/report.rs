//! Publishes the node's state: to the servers, to the activation controller, and to disk.

use icefield_agent_core::has_lost_endpoint;
use icefield_api::{NodeProblem, NodeProblemKind, ReplicaReport, ReplicaState};
use icefield_plan::ReplicaId;

use super::AgentLoop;
use super::server_link::ServerLink;
use crate::activation::ActivationInput;
use crate::demand::DemandSource;
use crate::replica::Startup;
use crate::servers::Report;

impl AgentLoop {
    /// Publishes the current state to the servers and the activation controller, and persists replica health.
    pub(super) fn publish_state(&mut self, link: &ServerLink) {
        self.runs.mark_health(&self.state);
        self.collector.state().record_starts(&self.state);
        if self.system.is_active() {
            self.system.update(self.activation_input());
        }
        self.publish_volumes();
        let mut replicas = self.state.report(self.now());
        for (_, report) in &mut replicas {
            report.oom_kills = self.runs.get(&report.replica).map_or(0, |run| run.oom_kills.count);
            let running = self.runs.get(&report.replica).filter(|run| run.process.is_some());
            report.unit_failures = running.and_then(|run| run.unit_failures.clone());
            if running.is_some_and(|run| run.spec.incarnation.held) && report.state != ReplicaState::Stopping {
                report.state = ReplicaState::Running;
                report.message = Some(ReplicaReport::HELD.into());
            }
            if let Some(denied) = self.denied_egress(&report.replica) {
                let before = report.message.take().map(|message| format!("{message}; ")).unwrap_or_default();
                report.message = Some((before + &denied).into());
            }
            report.secret_versions = running.and_then(|run| {
                let planned = self.generation.node_config()?.unit(&report.replica)?;
                if planned.unit.health.is_some() { run.live_secrets.accepted } else { run.rendered_secrets() }
            });
            report.oversized_volume = self.oversized_volume(&report.replica);
            // The report carries the number of a quarantined generation, although the processes are those of an earlier one.
            if report.state == ReplicaState::Healthy
                && let Some(node_config) = self.generation.quarantined_config()
                && let Some(desired) = node_config.replicas.get(&report.replica)
                && let Some(run) = self.runs.get(&report.replica)
                && has_lost_endpoint(&run.spec.incarnation, node_config, desired)
            {
                report.state = ReplicaState::Stopping;
            }
        }
        self.update_dump_loads(&mut replicas);
        let problems = self.problems();
        link.watch_services(
            self.requirements.endpoints.revisions().keys().chain(&self.network.status.services).cloned().collect(),
        );
        link.watch_gateways(self.demand_sources());
        link.publish(Report {
            info: self.driver_results.info.clone(),
            link: self.network.link.clone(),
            floating_ips: self.floating_ips.reports.clone(),
            generation: self.generation.number(),
            replicas,
            preparing: self.requirements.preparing.iter().chain(self.silent_starts()).cloned().collect(),
            endpoints: self.requirements.endpoints.revisions().clone(),
            problems,
            unreadable_config: self.generation.unreadable().cloned(),
            system: self.system.report(),
            foreign_ports: self.foreign_ports.current(self.now()),
            killed: self.sizes.recent_oom_kills(self.now()),
            archived_logs: self.archived_logs.replicas().to_vec(),
            demand: self.demand.clone(),
            inventory: self.inventory(),
            backups: self.backups.report(),
            archives: self.backups.report_archivers(),
            copies: self.copies.report().into_iter().chain(self.standby_keepers.copies()).collect(),
            standbys: self.standby_keepers.reports(),
            departing: self.departing_since.is_some(),
            log_sinks: self.log_sinks.failures(),
        });
    }

    /// Iterates over the replicas whose first process is still on its way to listen on a port.
    fn silent_starts(&self) -> impl Iterator<Item = &ReplicaId> {
        let silent =
            self.runs.iter().filter(|(_, run)| run.process.is_some() && matches!(run.startup, Startup::Silent(_)));
        silent.map(|(id, _)| id).filter(|id| self.state.restarts(id) == 0)
    }

    /// Returns the running gateways that route to on-demand services.
    fn demand_sources(&self) -> Vec<DemandSource> {
        let Some(node_config) = self.generation.node_config() else { return Vec::new() };
        let running = self.runs.iter().filter(|(_, run)| run.process.is_some());
        let sources = running.filter_map(|(id, run)| {
            let idle_timeouts = node_config.gateways.get(&id.service)?.on_demand.clone();
            Some(DemandSource { run: run.spec.run, directory: run.dirs.work(), idle_timeouts })
        });
        sources.filter(|source| !source.idle_timeouts.is_empty()).collect()
    }

    /// Returns the desired system and the replica health for the NixOS activation controller.
    pub(super) fn activation_input(&self) -> ActivationInput {
        match self.generation.current() {
            Some(generation) => ActivationInput {
                generation: generation.number,
                desired: generation.config.nixos.clone(),
                planned: generation.config.replicas.keys().cloned().collect(),
                healthy: self.state.healthy().cloned().collect(),
                drivers: self.config.checks_drivers.then(|| self.driver_results.clone()),
            },
            None => ActivationInput::default(),
        }
    }

    fn problems(&self) -> Vec<NodeProblem> {
        let found = [
            (NodeProblemKind::ConfigRejected, self.generation.problem().map(str::to_owned)),
            (NodeProblemKind::LimitsUnenforced, self.launcher.groups.missing().map(str::to_owned)),
            (NodeProblemKind::DirectoryInaccessible, self.launcher.accounts.access_error().map(ToString::to_string)),
            (NodeProblemKind::ActivationDisabled, self.activation_disabled_warning()),
            (NodeProblemKind::MeshFailing, self.mesh_problem()),
            (NodeProblemKind::FirewallFailed, self.firewall.as_ref().and_then(|firewall| firewall.state.error())),
            (NodeProblemKind::ResolverUnconfigured, self.resolv_conf_problem.clone()),
            (
                NodeProblemKind::NetworkUnavailable,
                self.network.error().map(|error| format!("the cluster network is failing: {error}")),
            ),
        ];
        found.into_iter().filter_map(|(kind, detail)| Some(NodeProblem::new(kind, detail?))).collect()
    }

    /// Returns a warning if the node config names a system but activation is disabled.
    fn activation_disabled_warning(&self) -> Option<String> {
        let desired = self.generation.node_config()?.nixos.as_ref()?;
        if self.system.is_active() {
            return None;
        }
        Some(format!(
            "cannot activate {}: system activation is disabled on this agent; enable it with --system-profile",
            desired.path.short()
        ))
    }
}
