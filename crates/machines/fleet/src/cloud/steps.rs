//! Applies the reviewed plans, in these steps:
//!
//! 1. Machines to be destroyed are drained and removed from their cluster.
//! 2. Terraform applies everything that needs no further drain. Serving machines that must be replaced are held back.
//! 3. The new machines are awaited, because the next drains may need their capacity.
//! 4. The held machines are drained, replaced and awaited in batches.
//! 5. Terraform applies the non-disruptive changes that were held back with them.
//!
//! Progress is recorded only in the Terraform state and in the clusters, so an interrupted run can be resumed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;

use icefield_command::format::count;
use icefield_command::{CommandError, Reporter};
use icefield_infra::{MachineAddress, Machines, Role};
use icefield_provision::seed::Seed;
use icefield_provision::terraform::{Action, Completed, Plan};
use icefield_spec::{Millis, Name};

use super::plans::PlannedState;
use super::{Clusters, MemberState, MemberStates, PlanSet, Project, names};
use crate::known_cluster::KnownCluster;

/// The settings of an apply.
#[derive(Debug)]
pub struct ApplyOptions {
    /// Destroy machines even if they hold data or cannot be drained.
    pub force: bool,
    /// The number of machines to replace concurrently; at least 1.
    pub parallel: u16,
    /// The timeout for a drain, and for machines to join.
    pub timeout: Millis,
    /// Do not wait for added machines to join.
    pub no_wait: bool,
    /// The public SSH keys for new machines.
    pub keys: Vec<String>,
}

/// Applies the plans that were shown to the user.
pub struct Applier<'a> {
    /// The Terraform project.
    pub project: &'a Project<'a>,
    /// The machines' clusters.
    pub clusters: &'a Clusters<'a>,
    /// The approved plans.
    pub survey: &'a PlanSet,
    /// The membership of the machines when the plans were shown.
    pub member_states: &'a MemberStates,
    /// The apply options.
    pub options: &'a ApplyOptions,
}

/// The apply phase in which a machine changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The machine is destroyed in the first Terraform apply.
    Destroy,
    /// It is created in the first apply, possibly replacing one that is not serving.
    Create,
    /// The machine is replaced in a later batch.
    RollingReplace,
}

impl<'a> Applier<'a> {
    fn member_state(&self, machine: &MachineAddress) -> MemberState {
        self.member_states.get(&machine.node).copied().unwrap_or(MemberState::Unknown)
    }

    fn machines(&self, states: &'a [PlannedState], phase: Phase) -> Vec<&'a MachineAddress> {
        let phase_of = |machine: &MachineAddress, action| match action {
            Action::Keep | Action::Update => None,
            Action::Destroy => Some(Phase::Destroy),
            Action::Replace if matches!(self.member_state(machine), MemberState::Serving | MemberState::Unknown) => {
                Some(Phase::RollingReplace)
            }
            Action::Create | Action::Replace => Some(Phase::Create),
        };
        let all = states.iter().flat_map(|one| one.plan.machines());
        all.filter(|(machine, change)| phase_of(machine, change.action) == Some(phase))
            .map(|(machine, _)| machine)
            .collect()
    }

    /// Preflight check: rejects plans that would lose data or machines.
    pub fn check(&self) -> Result<(), CommandError> {
        let to_create = self.machines(&self.survey.states, Phase::Create);
        let doubled: Vec<_> =
            to_create.iter().filter(|machine| self.member_state(machine) == MemberState::Serving).collect();
        if !doubled.is_empty() {
            let which = names(doubled.iter().map(|machine| &machine.node));
            return Err(CommandError::new(format!("already in the cluster, but not in the Terraform state: {which}"))
                .hint(format!(
                    "if the machines were created from another computer, copy {} from there, or declare terraform_backend()",
                    self.project.directory.display()
                ))
                .hint("to replace these nodes, drain and remove them first"));
        }
        self.clusters.check_seeds(&to_create)?;
        if self.options.force {
            return Ok(());
        }
        let is_gone = |machine: &MachineAddress, action: Action| {
            action.destroys() || action == Action::Create && self.member_state(machine) == MemberState::Lost
        };
        let to_destroy = self.survey.machines().filter(|(machine, change)| is_gone(machine, change.action));
        let to_destroy: Vec<&MachineAddress> = to_destroy.map(|(machine, _)| machine).collect();
        let unknown = to_destroy.iter().filter(|machine| self.member_state(machine) == MemberState::Unknown);
        let unknown: Vec<&Name> =
            unknown.filter(|machine| machine.role == Role::Worker).map(|machine| &machine.node).collect();
        if !unknown.is_empty() {
            return Err(CommandError::new(format!("cannot reach Kubernetes to drain {}; nothing was changed", names(unknown)))
                .hint("draining needs kubectl, and --kubeconfig FILE unless the file declares the control plane; --force skips the drain"));
        }
        self.check_cluster(&to_destroy)?;
        self.clusters.check_data(&to_destroy)
    }

    /// Refuses to destroy machines that are in no cluster, unless it is certain that the right cluster was asked.
    fn check_cluster(&self, to_destroy: &[&MachineAddress]) -> Result<(), CommandError> {
        let is_member =
            |machine: &&MachineAddress| matches!(self.member_state(machine), MemberState::Serving | MemberState::Lost);
        let with_members = self.survey.machines().map(|(machine, _)| machine).filter(is_member);
        let mut certain: BTreeSet<Role> = with_members.map(|machine| machine.role).collect();
        certain.extend(KnownCluster::exists_in(&self.project.directory).then_some(Role::Node));
        if certain.contains(&Role::ControlPlane) {
            certain.insert(Role::Worker);
        }
        let is_doubtful =
            |machine: &&&MachineAddress| machine.role != Role::ControlPlane && !certain.contains(&machine.role);
        match names(to_destroy.iter().filter(is_doubtful).map(|machine| &machine.node)) {
            none if none.is_empty() => Ok(()),
            which => Err(CommandError::new(format!(
                "{which} may belong to another cluster: this one has none of the machines"
            ))
            .hint("check the login or the kubeconfig; --force destroys the machines without a drain")),
        }
    }

    /// Applies the plans. Call [`Self::check`] first.
    pub fn run(&self) -> Result<(), CommandError> {
        let states = &self.survey.states[..];
        self.retire(&[self.machines(states, Phase::Destroy), self.machines(states, Phase::Create)].concat())?;
        let mut made = Vec::new();
        let outcome = states.iter().try_for_each(|one| {
            let alone = std::slice::from_ref(one);
            let treatment = if self.machines(alone, Phase::RollingReplace).is_empty() {
                Machines::Declared
            } else {
                Machines::Held
            };
            self.apply(one, treatment, &self.machines(alone, Phase::Create), &mut made)
        });
        if let Err(error) = outcome {
            let wanted = self.machines(states, Phase::Create);
            let missing: Vec<&Name> =
                wanted.iter().filter(|machine| !made.contains(**machine)).map(|machine| &machine.node).collect();
            let told = format!(
                "{} of {} created; missing: {}",
                made.len(),
                count(wanted.len() as u64, "machine"),
                names(missing.clone())
            );
            let error = if missing.is_empty() { error } else { error.cause(told) };
            return Err(error.hint("everything created so far is in the state; run the same command to resume"));
        }
        if states.iter().any(|one| one.state.is_main()) && !self.project.infrastructure.outputs.is_empty() {
            self.clusters.store_outputs(&self.project.terraform.output("secrets")?)?;
        }
        // Do not replace more machines while one is still missing.
        if !self.options.no_wait || !self.machines(states, Phase::RollingReplace).is_empty() {
            let staying =
                self.survey.machines().filter(|(_, change)| matches!(change.action, Action::Keep | Action::Update));
            let late =
                staying.map(|(machine, _)| machine).filter(|machine| self.member_state(machine) == MemberState::Absent);
            self.clusters.await_joins(&made.iter().chain(late).collect::<Vec<_>>(), self.options.timeout)?;
        }
        states.iter().try_for_each(|one| self.replace_in_batches(one))
    }

    fn replace_in_batches(&self, one: &'a PlannedState) -> Result<(), CommandError> {
        let waiting = self.machines(std::slice::from_ref(one), Phase::RollingReplace);
        for batch in waiting.chunks(self.options.parallel.into()) {
            self.retire(batch)?;
            let replaced = self.apply(one, Machines::Held, batch, &mut Vec::new());
            let joined = replaced.and_then(|()| self.clusters.await_joins(batch, self.options.timeout));
            joined.map_err(|error| error.hint("no further machine was touched"))?;
        }
        if waiting.is_empty() { Ok(()) } else { self.apply(one, Machines::Declared, &[], &mut Vec::new()) }
    }

    /// Drains and removes the machines that are cluster members.
    fn retire(&self, machines: &[&MachineAddress]) -> Result<(), CommandError> {
        let members = machines.iter().map(|machine| (*machine, self.member_state(machine)));
        let members: Vec<_> = members
            .filter(|(_, member_state)| matches!(member_state, MemberState::Serving | MemberState::Lost))
            .collect();
        self.clusters.retire(&members, self.options.timeout, self.options.force)
    }

    /// Plans a state with the seeds of the `new` machines, and applies it. Adds the machines that were created to `made`.
    fn apply(
        &self,
        one: &PlannedState,
        treatment: Machines,
        new: &[&MachineAddress],
        made: &mut Vec<MachineAddress>,
    ) -> Result<(), CommandError> {
        let Project { layout, terraform, directory, .. } = self.project;
        let name = &one.state.name;
        if one.plan.is_empty() {
            return Ok(());
        }
        // Leftover resources of an earlier machine are recreated too: one of them may hold its old seed.
        let created: BTreeSet<&String> = one
            .plan
            .changes
            .iter()
            .filter(|change| change.action == Action::Create)
            .map(|change| &change.address)
            .collect();
        let parts = new.iter().flat_map(|machine| layout.addresses(&machine.pool, &machine.node));
        let replace: Vec<String> = parts.filter(|address| !created.contains(address)).collect();
        let seeds = directory.join(Project::SEEDS_DIR);
        let _ = fs::remove_dir_all(&seeds);
        let outcome = self.write_seeds(new).and_then(|()| {
            terraform.configure(name, &layout.configuration(&one.state, treatment), one.shared.as_ref())?;
            verify(&one.plan, &terraform.plan(name, &replace)?, new)?;
            Ok(terraform.apply(name, &mut |completed| report_completed(completed, made, self.clusters.reporter))?)
        });
        let _ = fs::remove_dir_all(&seeds);
        outcome
    }

    /// Writes the user data for Terraform, and notes the host keys.
    fn write_seeds(&self, machines: &[&MachineAddress]) -> Result<(), CommandError> {
        let directory = &self.project.directory;
        let mut hosts = BTreeMap::new();
        for seed in self.clusters.seeds(machines, self.options.timeout)? {
            let seed = Seed { authorized_keys: self.options.keys.clone(), ..seed };
            let (Some(node), Some(key)) = (&seed.node, &seed.host_key) else { continue };
            let own = directory.join(Project::SEEDS_DIR).join(node.as_str());
            DirBuilder::new().recursive(true).mode(0o700).create(&own)?;
            fs::write(own.join("user-data"), seed.cloud_user_data())?;
            hosts.insert(node.to_string(), format!("{node} {}\n", key.public));
        }
        let path = directory.join("known_hosts");
        for line in fs::read_to_string(&path).unwrap_or_default().split_inclusive('\n') {
            hosts.entry(line.split(' ').next().unwrap_or_default().to_owned()).or_insert_with(|| line.to_owned());
        }
        Ok(icefield_fs::write_public(&path, hosts.into_values().collect::<String>().as_bytes())?)
    }
}

/// Reports a resource that Terraform has finished.
fn report_completed(completed: Completed, made: &mut Vec<MachineAddress>, reporter: &dyn Reporter) {
    let word = match completed.action {
        Action::Keep => return,
        Action::Create | Action::Replace => "created",
        Action::Update => "changed",
        Action::Destroy => "destroyed",
    };
    match completed.machine.filter(|machine| machine.is_machine) {
        Some(machine) => {
            reporter.progress(&format!("{} is {word}", machine.node));
            made.extend((completed.action == Action::Create).then_some(machine));
        }
        None if completed.address.contains('[') => {}
        None => reporter.progress(&format!("{} is {word}", completed.address)),
    }
}

/// Rejects a plan that does more than the one that was shown, destroys a machine that was not drained, or makes one without a seed.
fn verify(shown: &Plan, plan: &Plan, new: &[&MachineAddress]) -> Result<(), CommandError> {
    let shown: BTreeMap<&String, Action> =
        shown.changes.iter().map(|change| (&change.address, change.action)).collect();
    let new: BTreeSet<&Name> = new.iter().map(|machine| &machine.node).collect();
    for change in plan.changes.iter().filter(|change| change.action != Action::Keep) {
        let before = shown.get(&change.address).copied().unwrap_or(Action::Keep);
        let is_allowed = match (&change.machine, change.action) {
            (Some(machine), _) if new.contains(&machine.node) => true,
            (Some(machine), Action::Create | Action::Replace) if machine.is_machine => false,
            (Some(machine), Action::Destroy) if machine.is_machine => before == Action::Destroy,
            // A machine that is replaced for its size looked like an update to the resources that refer to it.
            (None, _) if new.iter().any(|node| change.address.ends_with(&format!("[\"{node}\"]"))) => true,
            (_, Action::Update) if !new.is_empty() => true,
            (_, action) => before != Action::Keep && (before.destroys() || !action.destroys()),
        };
        if !is_allowed {
            return Err(CommandError::new(format!("the plan has changed since it was shown: {}", change.address))
                .hint("this step was not applied; run the command again to see the new plan"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine() -> MachineAddress {
        MachineAddress {
            node: "web-1".parse().unwrap(),
            pool: "web".parse().unwrap(),
            role: Role::Node,
            is_machine: true,
        }
    }

    fn plan(action: Action, machine: Option<MachineAddress>) -> Plan {
        let change = icefield_provision::terraform::Change {
            address: "resource".into(),
            machine,
            action,
            arguments: Vec::new(),
        };
        Plan { changes: vec![change], ..Plan::default() }
    }

    #[test]
    fn a_machine_is_created_or_replaced_only_in_its_own_batch() {
        for action in [Action::Create, Action::Replace] {
            let plan = plan(action, Some(machine()));
            assert!(verify(&plan, &plan, &[&machine()]).is_ok());
            assert!(verify(&plan, &plan, &[]).is_err(), "{action:?}");
        }
    }

    #[test]
    fn nothing_is_destroyed_unless_that_was_shown() {
        for machine in [None, Some(machine())] {
            let destroy = plan(Action::Destroy, machine.clone());
            assert!(verify(&destroy, &destroy, &[]).is_ok());
            assert!(verify(&plan(Action::Update, machine), &destroy, &[]).is_err());
            assert!(verify(&Plan::default(), &destroy, &[]).is_err());
        }
    }
}
