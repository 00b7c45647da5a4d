//! Starts replicas, and handles the events of their runs.

use icefield_agent_core::{CheckResult, Event};
use icefield_api::Heartbeat;
use icefield_plan::ReplicaId;
use icefield_runtime::StartError;
use icefield_runtime::launch::{Incarnation, Outcome};
use icefield_spec::Port;
use tokio::time::Instant;

use super::renderer::RenderPurpose;
use super::{AgentEvent, AgentLoop, HealthCheckEvent, watch_memory};
use crate::files::{RenderedFile, TemplateRevision};
use crate::replica::{RunEvent, TaggedRunEvent, used_ports_from};

impl AgentLoop {
    /// Begins to start a replica: immediately, or after its templates are rendered.
    pub(super) fn start(&mut self, id: &ReplicaId, incarnation: Incarnation) -> Result<(), StartError> {
        let node_config =
            self.generation.node_config().ok_or_else(|| StartError::retryable("no node config has been received"))?;
        let drafts = self.launcher.draft_files(node_config, id, id, &incarnation, &self.requirements.secrets)?;
        if drafts.has_templates() {
            self.renderer.render(id, drafts, RenderPurpose::Start(incarnation), &mut self.tasks);
            return Ok(());
        }
        let files = drafts.finish(|_, _| Ok(Vec::new())).map_err(StartError::retryable)?;
        self.launch(id, incarnation, &files, None)
    }

    /// Starts a replica whose files are ready. `template_revision` is the revision of the templates and data that they were rendered
    /// from.
    #[tracing::instrument(name = "run_replica", skip_all, fields(replica = %id))]
    pub(super) fn launch(
        &mut self,
        id: &ReplicaId,
        incarnation: Incarnation,
        files: &[RenderedFile],
        template_revision: Option<TemplateRevision>,
    ) -> Result<(), StartError> {
        let node_config =
            self.generation.node_config().ok_or_else(|| StartError::retryable("no node config has been received"))?;
        if !node_config.replicas.get(id).is_some_and(|desired| incarnation.matches_desired(node_config, desired)) {
            return Err(StartError::retryable("the node config changed while the replica's files were being rendered"));
        }
        if let Some((replica, planned)) = node_config.replicas.get(id).zip(node_config.unit(id)) {
            self.check_volumes(&planned.unit, replica)?;
        }
        let parameters = self.runs.next_parameters(
            self.state.restarts(id),
            self.state.failures(id),
            self.collector.state().span(id),
        );
        let spec = self.launcher.prepare(
            node_config,
            id,
            incarnation,
            (&self.requirements.secrets, files),
            self.network.attachment(id),
            parameters,
        )?;
        self.runs.start(node_config, spec, self.launcher.dirs.replica(id), template_revision, &mut self.tasks);
        Ok(())
    }

    pub(super) fn on_not_started(&mut self, id: &ReplicaId, error: StartError) {
        let StartError { message, retry, used_port, is_unexecutable } = error;
        tracing::warn!(replica = %id, "failed to start: {message}");
        if let Some(port) = used_port.filter(|port| self.is_foreign(id, *port)) {
            // The servers would choose the next port. If that is in use as well, the replica would fail once for each.
            let used = used_ports_from(port).into_iter().filter(|used| !self.runs.is_port_in_use(*used));
            for port in std::iter::once(port).chain(used).take(Heartbeat::MAX_FOREIGN_PORTS / 2) {
                self.foreign_ports.add(port, self.now());
            }
        }
        let event =
            if is_unexecutable { Event::Unexecutable { message } } else { Event::NotStarted { message, retry } };
        self.state.on_event(id, event, self.now());
    }

    /// True if a port that `id` needs is a dynamic one, and no other replica on this node has it. A replica that is being stopped
    /// still has its port, though the servers may have given it to another one.
    fn is_foreign(&self, id: &ReplicaId, port: u16) -> bool {
        let Some(node_config) = self.generation.node_config() else { return false };
        let (Some(replica), Some(planned)) = (node_config.replicas.get(id), node_config.unit(id)) else { return false };
        let mut names = replica.ports.iter().filter(|(_, number)| **number == port).map(|(name, _)| name);
        names.any(|name| planned.unit.host_ports().get(name) == Some(&Port::Dynamic)) && !self.runs.is_port_in_use(port)
    }

    pub(super) fn on_run_event(&mut self, TaggedRunEvent { id, run: number, event }: TaggedRunEvent) {
        let now = self.now();
        let Some(run) = self.runs.get_by_run_id(&id, number) else { return };
        match event {
            RunEvent::Started(process) => {
                let pid = process.pid();
                tracing::info!(replica = %id, pid, "started");
                run.process = Some(process);
                watch_memory(run);
                if run.spec.size.is_some() {
                    self.sizes.schedule(now);
                }
                for port in run.spec.incarnation.ports.values() {
                    self.foreign_ports.remove(*port);
                }
                // The data behind its files may have changed while it was starting.
                self.schedule_file_check();
                self.state.set_message(&id, self.status_message(&id));
                self.state.on_event(&id, Event::Started { pid }, now);
                // If a previous agent began this run, the firewall has mistaken its ports for those of a host process.
                self.request_firewall();
                // The closure of the previous run may not be needed any more.
                self.release_closures();
            }
            RunEvent::NotStarted(error) => self.on_not_started(&id, error),
            RunEvent::Exited(mut outcome, exit) => {
                if let Outcome::OutOfMemory { limit } = &mut outcome {
                    // Its supervisor knows only the limit that it began with.
                    *limit = run.spec.max_memory();
                    self.sizes.record_oom_kill(&id, run, now);
                }
                tracing::info!(replica = %id, "{outcome}");
                run.process = None;
                self.collector.state().record_exit(&id, &outcome);
                self.state.on_event(&id, Event::Exited { exit_reason: outcome.to_string(), exit }, now);
                // Another replica may wait for its volumes or ports.
                self.request_missing();
                self.update_log_sinks();
            }
        }
    }

    /// Fast path for another passing check of a healthy replica. Returns the time of the next check, or `None` for any other event.
    pub(super) fn on_routine_check(&mut self, event: &AgentEvent) -> Option<Instant> {
        let AgentEvent::HealthChecked(HealthCheckEvent {
            id,
            run,
            kind,
            result: CheckResult::Passed,
            health,
            unit_failures,
            ..
        }) = event
        else {
            return None;
        };
        let run = self.runs.get_by_run_id(id, *run).filter(|run| run.unit_failures == *unit_failures)?;
        (run.live_secrets.accepted == run.rendered_secrets()).then_some(())?;
        Some(self.monotonic_epoch + self.state.record_repeat_pass(id, *kind, health, self.now())?)
    }

    pub(super) fn on_check_result(&mut self, event: HealthCheckEvent) {
        let HealthCheckEvent { id, run, kind, result, health, has_no_listener, unit_failures } = event;
        let now = self.now();
        if let Some(run) = self.runs.get_by_run_id(&id, run) {
            if kind == icefield_agent_core::CheckKind::Readiness {
                run.unit_failures = unit_failures;
                run.startup = run.startup.after_check(result == CheckResult::Passed, has_no_listener, now);
                run.on_readiness_check(result == CheckResult::Passed);
            }
            self.state.on_event(&id, Event::Checked { kind, result, health }, self.now());
        }
    }

    /// Returns any warnings about a running replica's user or memory.
    pub(super) fn status_message(&self, id: &ReplicaId) -> Option<String> {
        let planned = self.generation.node_config().and_then(|node_config| node_config.unit(id));
        let user = planned.and_then(|planned| self.launcher.accounts.message(&planned.unit));
        let memory = self.runs.get(id).and_then(|run| run.oom_kills.message.clone());
        let all: Vec<String> = [memory, user].into_iter().flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}
