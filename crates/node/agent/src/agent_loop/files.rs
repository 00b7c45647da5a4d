//! Updates the config files of running replicas.

use std::fmt::Display;

use icefield_plan::{NodeConfig, ReplicaId};
use icefield_runtime::StartError;
use icefield_runtime::launch::LaunchSpec;
use icefield_spec::Reload;

use super::renderer::RenderPurpose;
use super::{AgentLoop, RenderedFiles};
use crate::files::{RenderedFile, send_reload_signal, write_changed};
use crate::replica::Run;

impl AgentLoop {
    /// Schedules a debounced check of the files of all running replicas.
    pub(super) fn schedule_file_check(&mut self) {
        self.reloads.schedule_check(self.now() + self.config.timings.file_debounce);
    }

    /// Checks the files of running replicas, if that is due.
    pub(super) fn update_files(&mut self) {
        if self.reloads.is_due(self.now()) {
            self.check_files();
        }
    }

    /// Updates the files of running replicas. Templates are rendered in the background, and only if their input has changed.
    fn check_files(&mut self) {
        let Some(node_config) = self.generation.node_config() else { return };
        let mut drafted = Vec::new();
        let mut is_rendering = false;
        for (id, run) in self.runs.iter() {
            if !has_current_files(id, run, node_config) || self.state.waiting_reason(id).is_some() {
                continue;
            }
            if self.renderer.is_busy(id) {
                is_rendering = true;
                continue;
            }
            let drafts = {
                let LaunchSpec { replica: started_as, incarnation, .. } = &*run.spec;
                self.launcher.draft_files(node_config, id, started_as, incarnation, &self.requirements.secrets)
            };
            drafted.push((id.clone(), run.spec.run, run.template_revision, drafts));
        }
        if is_rendering {
            // The files that are being rendered may already be out of date.
            self.schedule_file_check();
        }
        for (id, run, template_revision, drafts) in drafted {
            match drafts {
                Ok(drafts) if drafts.has_templates() && template_revision == Some(drafts.revision()) => {
                    self.state.set_message(&id, self.status_message(&id));
                }
                Ok(drafts) if drafts.has_templates() => {
                    self.renderer.render(&id, drafts, RenderPurpose::Update { run }, &mut self.tasks);
                }
                Ok(drafts) => match drafts.finish(|_, _| Ok(Vec::new())) {
                    Ok(files) => self.write_files(&id, &files),
                    Err(error) => self.report_file_error(&id, &error),
                },
                Err(error) => self.report_file_error(&id, &error),
            }
        }
    }

    /// Writes the changed files of a running replica, then signals it or requests its restart according to their reload actions.
    fn write_files(&mut self, id: &ReplicaId, files: &[RenderedFile]) {
        let Some(run) = self.runs.get(id) else { return };
        let reloads = match write_changed(id, files, run.spec.access()) {
            Ok(reloads) => reloads,
            Err(error) => return self.report_file_error(id, &error),
        };
        self.state.set_message(id, self.status_message(id));
        let Some(process) = &run.process else { return };
        for reload in reloads {
            match reload {
                Reload::Signal { signal } => send_reload_signal(id, process, signal),
                // Only the leader knows whether the service can spare this replica.
                Reload::Restart => self.state.request_reload(id),
            }
        }
    }

    /// Reports why the files of a running replica were not updated.
    fn report_file_error(&mut self, id: &ReplicaId, reason: &dyn Display) {
        self.state.set_message(id, Some(format!("{reason}; keeping the last good version")));
    }

    /// Starts or updates a replica once its templates are rendered.
    pub(super) fn on_files_rendered(&mut self, rendered: RenderedFiles) {
        let RenderedFiles { id, purpose, template_revision, files } = rendered;
        self.renderer.finish(&id);
        match purpose {
            RenderPurpose::Start(incarnation) => {
                let files = match self.stopping {
                    true => Err(StartError::retryable("the agent is shutting down")),
                    false => files.map_err(StartError::retryable),
                };
                let launched = files.and_then(|files| self.launch(&id, incarnation, &files, Some(template_revision)));
                if let Err(error) = launched {
                    self.on_not_started(&id, error);
                }
            }
            RenderPurpose::Update { run: number } => {
                // A newer run has its own files.
                let Some(run) = self.runs.get_by_run_id(&id, number).filter(|run| run.process.is_some()) else {
                    return;
                };
                run.template_revision = files.is_ok().then_some(template_revision);
                match files {
                    Ok(files) => self.write_files(&id, &files),
                    Err(error) => self.report_file_error(&id, &error),
                }
            }
        }
    }
}

/// True if a running replica has files and matches the node config.
fn has_current_files(id: &ReplicaId, run: &Run, node_config: &NodeConfig) -> bool {
    let has_files = node_config.unit(id).is_some_and(|planned| !planned.unit.files.is_empty())
        || node_config.gateways.contains_key(&id.service);
    let is_current = |revision| revision == run.spec.incarnation.revision;
    run.process.is_some()
        && has_files
        && node_config.replicas.get(id).is_some_and(|replica| is_current(replica.revision))
}
