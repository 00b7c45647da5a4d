//! The plans of all states.

use icefield_command::CommandError;
use icefield_infra::{MachineAddress, Machines, State};
use icefield_provision::terraform::{Action, Change, Plan};
use icefield_spec::Name;
use parking_lot::Mutex;
use serde_json::Value;

use super::Project;

/// A Terraform state and its plan.
pub(super) struct PlannedState {
    pub(super) state: State,
    /// The values imported from the main state.
    pub(super) shared: Option<Value>,
    pub(super) plan: Plan,
}

/// The planned changes across all Terraform states.
pub struct PlanSet {
    /// The states in apply order. Those being destroyed come before the main one, whose networks they may use.
    pub(super) states: Vec<PlannedState>,
    /// The states that cannot be planned before the main one is applied.
    pub deferred: Vec<State>,
}

impl PlanSet {
    /// Plans all states. The machines and pools in `replace` are recreated.
    pub fn plan(project: &Project<'_>, replace: &[Name]) -> Result<Self, CommandError> {
        let mut further = project.layout.states();
        let names = |state: &State| machine_names(state).flat_map(|(pool, node)| [pool, node]).collect::<Vec<_>>();
        if !replace.is_empty() {
            let known: Vec<Name> = further.iter().flat_map(names).collect();
            if let Some(name) = replace.iter().find(|name| !known.contains(name)) {
                return Err(CommandError::new(format!("the file has no cloud machine or pool {name}")));
            }
        }
        let main = plan_all(project, vec![(further.remove(0), None)], replace)?.remove(0);
        let is_abandoned = |name: &&Name| further.iter().all(|state| state.name != name.as_str());
        let abandoned = main.plan.previous_states.iter().filter(is_abandoned);
        let mut wanted: Vec<_> =
            abandoned.map(|name| (State { name: name.to_string(), machines: Vec::new() }, None)).collect();
        let main_at = wanted.len();
        if main.plan.shared.is_some() {
            wanted.extend(further.drain(..).map(|state| (state, main.plan.shared.clone())));
        }
        let mut states = plan_all(project, wanted, replace)?;
        states.insert(main_at, main);
        Ok(Self { states, deferred: further })
    }

    /// Plans the deferred states, now that the main one is applied.
    pub fn plan_deferred(self, project: &Project<'_>, replace: &[Name]) -> Result<Self, CommandError> {
        let shared: Value = project.terraform.output("shared")?;
        let wanted = self.deferred.into_iter().map(|state| (state, Some(shared.clone()))).collect();
        Ok(Self { states: plan_all(project, wanted, replace)?, deferred: Vec::new() })
    }

    /// Deletes the saved plans, which can contain secrets.
    pub fn discard(&self, project: &Project<'_>) {
        for planned in &self.states {
            project.terraform.delete_plan(&planned.state.name);
        }
    }

    /// Iterates over the resources that would change.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.states.iter().flat_map(|one| &one.plan.changes).filter(|change| change.action != Action::Keep)
    }

    /// Returns true if an apply would do anything.
    pub fn has_changes(&self) -> bool {
        self.changes().next().is_some() || !self.deferred.is_empty()
    }

    /// Iterates over all machines that exist or will be created.
    pub fn machines(&self) -> impl Iterator<Item = (&MachineAddress, &Change)> {
        self.states.iter().flat_map(|one| one.plan.machines())
    }
}

/// Iterates over the pool and the name of each machine that a state declares.
pub fn machine_names(state: &State) -> impl Iterator<Item = (Name, Name)> {
    state.machines.iter().flat_map(|(pool, numbers)| {
        numbers.clone().filter_map(move |number| Some((pool.clone(), Name::new(&format!("{pool}-{number}")).ok()?)))
    })
}

/// Plans states in parallel, and returns them in the same order.
fn plan_all(
    project: &Project<'_>,
    wanted: Vec<(State, Option<Value>)>,
    replace: &[Name],
) -> Result<Vec<PlannedState>, CommandError> {
    let Project { layout, terraform, .. } = project;
    // Terraform's plugin cache is not safe for concurrent use.
    let installing = Mutex::new(());
    let plan = |(state, shared): &(State, Option<Value>)| {
        let configuration = layout.configuration(state, Machines::Declared);
        let turn = installing.lock();
        terraform.configure(&state.name, &configuration, shared.as_ref())?;
        drop(turn);
        let chosen = machine_names(state).filter(|(pool, node)| replace.contains(pool) || replace.contains(node));
        let addresses: Vec<String> = chosen.flat_map(|(pool, node)| layout.addresses(&pool, &node)).collect();
        let plan = terraform.plan(&state.name, &addresses)?;
        Ok(PlannedState { state: state.clone(), shared: shared.clone(), plan })
    };
    // Each process loads a provider of up to a gigabyte, and cloud APIs are rate limited.
    let threads = std::thread::available_parallelism().map_or(2, |cores| cores.get() + 1).min(4);
    std::thread::scope(|scope| {
        let parts = wanted.chunks(wanted.len().div_ceil(threads).max(1));
        let workers: Vec<_> =
            parts.map(|part| scope.spawn(|| part.iter().map(plan).collect::<Result<Vec<_>, CommandError>>())).collect();
        let planned =
            workers.into_iter().map(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        Ok(planned.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    })
}
