//! Command execution: checks, dispatch and auditing.

use icefield_api::StateVersion;
use icefield_spec::{Spec, StackName};

use crate::state::nodes::register;
use crate::state::{
    AccessRejection, Applied, Author, Claims, Command, Effect, Proposal, SpecRejection, State, VolumeStep,
};

impl State {
    /// Applies the command that produces `version`. It is deterministic, and a rejected command changes nothing. Requests are idempotent: a
    /// retry gets the first outcome. Commands from users are recorded in the audit log.
    pub fn apply(&mut self, version: StateVersion, proposal: impl Into<Proposal>) -> Applied {
        let Proposal { command, request, author, clock_error } = proposal.into();
        if let Some(first) = request.as_ref().and_then(|request| self.requests.outcome(request)) {
            return first;
        }
        // From here on it is a whole spec, which no longer says whose stack it was.
        if let (Command::Declare { .. }, Some(author)) = (&command, &author)
            && let Err(refusal) = self.check_author(&command, author)
        {
            return Applied::Rejected(refusal.into());
        }
        let claims = Claims::of_command(&command);
        if let Err(refusal) = self.check_claims(&claims, author.as_ref()) {
            return Applied::Rejected(refusal.into());
        }
        let (mut command, release) = match self.with_whole_spec(command) {
            Ok(whole) => whole,
            Err(refusal) => return Applied::Rejected(refusal.into()),
        };
        let before = self.before();
        let mut lasting = None;
        // The spec must be complete before it is compared with the current one.
        if let Command::Apply { spec, .. } = &mut command {
            if let Err(same) = spec.qualify_names() {
                return Applied::Rejected(SpecRejection::DuplicateName(same.0).into());
            }
            lasting = Some(self.scales.retained_after(spec));
            let stack = release.as_ref().map(|release| &release.stack.name);
            let teams = author.as_ref().map(|author| author.namespaces.clone()).unwrap_or_default();
            let namespaces = self.with_environments(teams, stack.and_then(|stack| stack.namespace().ok()).as_ref());
            let empty = Spec::empty(spec.cluster.clone());
            let declared = std::mem::replace(&mut **spec, empty);
            match self.complete(declared, &namespaces, stack) {
                Ok(complete) => **spec = complete.into_spec(),
                Err(missing) => return Applied::Rejected(SpecRejection::MissingSecrets(missing).into()),
            }
            let is_rollback = release.as_ref().is_some_and(|release| release.stack.withdraws);
            if let Err(error) = self.check_volumes(spec, is_rollback) {
                return Applied::Rejected(SpecRejection::Volumes(error).into());
            }
        }
        let last_event = self.last_event;
        let volumes = self.volumes.clone();
        let moves = self.moves.clone();
        let standbys = self.standbys.clone();
        let backups = self.backups.clone();
        let was_provisional = self.is_provisional();
        // The command's events and node configs already need the owners of its namespaces.
        let owners = self.owners.clone();
        self.record_claims(claims);
        let applied = self.execute_as(version, command, author.as_ref());
        if !matches!(applied, Applied::Done(_)) {
            self.owners = owners;
        }
        if !volumes.ptr_eq(&self.volumes)
            || !backups.records.ptr_eq(&self.backups.records)
            || was_provisional != self.is_provisional()
        {
            self.update_archivers();
        }
        let mut changed_nodes = self.nodes_with_changed_volumes(&volumes, &moves, &standbys);
        changed_nodes.extend(self.nodes_with_changed_backups(&backups));
        self.refresh_node_configs(&changed_nodes);
        self.set_event_clock_error(last_event, clock_error);
        if let (Applied::Done(_) | Applied::Unchanged(_), Some(lasting)) = (&applied, lasting) {
            if lasting != self.scales {
                self.scales = lasting;
                self.version = version;
            }
            if let Some(rollback) = release.as_ref().filter(|release| release.stack.withdraws)
                && matches!(applied, Applied::Done(_))
            {
                self.skip_jobs_of(&rollback.stack.name);
            }
            self.retain_release(version, release, author.as_ref(), &applied);
        }
        self.retain_spec(version, before);
        // A client makes a new plan after this outcome, and may then repeat its request.
        if let Some(request) = request
            && !matches!(applied, Applied::Outdated(_))
        {
            self.requests.remember(request, applied.clone());
        }
        applied
    }

    /// Rejects a command that changes something outside its author's namespaces.
    ///
    /// # Errors
    /// The change, and the namespaces that the author may change.
    pub fn check_author(&self, command: &Command, author: &Author) -> Result<(), AccessRejection> {
        match command {
            // The fleet's spec comes without the stacks of teams, which it leaves alone.
            Command::Apply { spec, .. } if !author.namespaces.is_empty() => {
                self.with_stack(None, Spec::clone(spec)).map_or(Ok(()), |whole| self.check_namespaces(&whole, author))
            }
            Command::Declare { stack, .. } => author.check_team(Some(stack.name.team())),
            Command::Repository { name, .. } => author.check_team(Some(&name.team)),
            Command::SetGitopsSource { change, .. } => author.check_team(change.stack.as_ref().map(StackName::team)),
            Command::RolloutAction { service, .. } | Command::Scale { service, .. } => {
                self.check_namespace_of(service, author)
            }
            Command::Backup { step, .. } => {
                step.owners().into_iter().try_for_each(|owner| self.check_volume_access(owner, author))
            }
            Command::Volume { step: VolumeStep::Remove(removal), .. } => {
                self.check_volume_access(&removal.owner, author)
            }
            Command::Job { job, .. } => self.check_job(job, author),
            Command::Secret { step, .. } => self.check_secret_step(step, author),
            _ => Ok(()),
        }
    }

    fn execute_as(&mut self, version: StateVersion, command: Command, author: Option<&Author>) -> Applied {
        let Some(author) = author else { return self.execute(version, command) };
        let allowed = match &command {
            // By now it has the whole spec.
            Command::Apply { spec, .. } => self.check_namespaces(spec, author),
            other => self.check_author(other, author),
        };
        if let Err(refusal) = allowed {
            return Applied::Rejected(refusal.into());
        }
        let is_spec = matches!(command, Command::Apply { .. });
        let scaled = if let Command::Scale { service, .. } = &command { Some(service.clone()) } else { None };
        let last = self.last_event;
        let applied = self.execute(version, command);
        if let Applied::Done(_) = applied {
            self.attribute_events(last, author);
            if let Some(service) = scaled {
                self.scales.set_author(&service, &author.actor);
            }
            if let Some(entry) = self.history.back_mut().filter(|entry| entry.version == version) {
                entry.by = Some(author.actor.clone());
            }
            let revision = if is_spec { self.history.back().map(|entry| entry.revision) } else { None };
            self.audit.add(author.clone().facts(revision, "done".into()));
        }
        applied
    }

    fn execute(&mut self, version: StateVersion, command: Command) -> Applied {
        let is_spec = matches!(command, Command::Apply { .. });
        let (steered, base) = match &command {
            Command::Rollout { service, .. } | Command::RolloutAction { service, .. } => (Some(service.clone()), None),
            Command::Base { base, .. } => (None, Some(base.clone())),
            _ => (None, None),
        };
        let effect = match command {
            Command::Apply { at, spec, expect } => match self.outdated(at, &spec, expect) {
                Some(outdated) => return Applied::Outdated(outdated),
                None => self.apply_spec(version, at, spec).inspect(|_| self.follow_cluster_backup_target(at)),
            },
            // `apply` has already converted it into an apply of the merged spec.
            Command::Declare { .. } => Ok(Effect::Nothing),
            Command::Repository { at, name, by, change } => {
                self.change_repository(at, name, &by, change).map_err(Into::into)
            }
            Command::SetGitopsSource { at, user, change } => {
                self.set_gitops_source(at, user, change).map_err(Into::into)
            }
            Command::Round { at, step } => self.step_sync(at, step).map_err(Into::into),
            Command::Place { at, seen, changes } => self.place(version, at, seen, changes),
            Command::Evacuate { at, seen, node, changes } => self.evacuate(version, (at, seen), node, changes),
            Command::RevertEvacuation { at, seen, node, changes } => {
                self.revert_evacuation(version, (at, seen), node, changes)
            }
            Command::Register { at, node, address, api, link, capacity, drivers, info, started } => {
                let facts = register::NodeFacts { address, api, link, capacity, drivers, info, started };
                Ok(self.register(at, node, facts))
            }
            Command::Lease { at, node, lost, reason } => self.lease(at, &node, lost, &reason),
            Command::Node { at, node, action } => self.node(at, &node, action),
            Command::Rollout { at, service, to, seen, step } => {
                self.check_rollout_basis(&service, seen).and_then(|()| self.rollout(version, at, &service, to, step))
            }
            Command::RolloutAction { at, service, action } => self.apply_rollout_action(version, at, &service, action),
            Command::Scale { at, service, replicas } => self.scale(version, at, &service, replicas),
            Command::Autoscale { at, changes } => Ok(self.autoscale(version, at, changes)),
            Command::Resize { at, changes } => Ok(self.resize(at, changes)),
            Command::GrantSizes { at, seen, grants } => self.grant_sizes(version, at, seen, grants),
            Command::Risks { at, changes } => Ok(self.set_risks(at, changes)),
            Command::Restart { at, seen, replicas } => {
                self.check_basis(seen).map(|()| self.restart_replicas(version, at, replicas))
            }
            Command::Clocks { at, changes } => Ok(self.grade_clocks(at, changes)),
            Command::Traffic { changes } => Ok(self.set_traffic(changes)),
            Command::Base { at, base, to, seen, step } => {
                self.check_base_basis(&base, seen).and_then(|()| self.base(at, &base, to, step))
            }
            Command::System { at, node, entry } => Ok(self.system(at, &node, entry)),
            Command::Closure { root, closure } => Ok(self.publish_closure(root, closure)),
            Command::Job { at, job, step } => self.job(version, at, &job, step),
            Command::Rebalance { at, step } => self.rebalance(at, step),
            Command::Release { at, replica, node, reason } => self.release_holder(at, &replica, &node, &reason),
            Command::Note { at, notes } => Ok(self.note(at, notes)),
            Command::Trust { at, step } => self.trust_step(at, step),
            Command::Secret { at, step } => self.secret_step(version, at, step),
            Command::DisasterRecovery { at, step } => Ok(self.disaster_recovery_step(at, step)),
            Command::Upgrade { to } => Ok(self.upgrade(to)),
            Command::Condition { at, node_condition, step } => Ok(self.node_condition(at, node_condition, step)),
            Command::Silence { at, request } => Ok(self.silence(at, request)),
            Command::Notified { receiver, firing } => Ok(self.set_notified(receiver, firing)),
            Command::Backup { at, step } => self.backup_step(version, at, step),
            Command::Volume { at, step } => self.volume_step(version, at, step),
            Command::Audit { facts } => {
                self.audit.add(facts);
                Ok(Effect::Noted)
            }
        };
        match effect {
            Err(refusal) => return Applied::Rejected(refusal),
            // Applying an unchanged spec returns the version at which it was first applied.
            Ok(Effect::Nothing) if is_spec => {
                return Applied::Unchanged(self.history.back().map_or(self.version, |entry| entry.version));
            }
            Ok(Effect::Nothing) => return Applied::Unchanged(self.version),
            Ok(Effect::Noted) => {}
            Ok(Effect::Basis) => {
                self.update_network(is_spec);
                self.basis = version;
                if let Some(record) = steered.and_then(|service| self.services.get_mut(&service)) {
                    record.basis = version;
                }
                if let Some(record) = base.and_then(|base| self.bases.get_mut(&base)) {
                    record.basis = version;
                }
            }
        }
        self.version = version;
        Applied::Done(version)
    }
}
