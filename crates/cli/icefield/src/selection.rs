use std::collections::BTreeSet;

use icefield_api::operations::GetCaller;
use icefield_api::{BaseStatus, PlanReport, RolloutPhase, RolloutState};
use icefield_build::{Scope, packages};
use icefield_command::CommandError;
use icefield_command::rollout::selected_base;
use icefield_spec::{Base, Revision, ServiceName, Spec, nearest};

use crate::args::build::BuildArgs;
use crate::args::builders::BuildersArgs;
use crate::args::{ClusterArgs, SourceArgs};
use crate::build_view::BuildView;
use crate::source::Source;
use crate::{connect, output};

/// The applied spec, with the services, jobs and bases selected by `--only` taken from a file.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) spec: Spec,
    /// The revision of the applied spec that it is based on, if there is one.
    base: Option<Revision>,
    /// The names of unselected items that differ between the file and the cluster.
    untouched: Vec<String>,
}

impl Selection {
    /// Loads a file, takes `names` from it, and builds them.
    ///
    /// # Errors
    /// The file is not valid or a build fails, nothing is applied yet, or neither the file nor the cluster has one of `names`.
    pub(crate) fn load(
        cluster: &ClusterArgs,
        source: &SourceArgs,
        names: &[ServiceName],
        (build, builders): (&BuildArgs, &BuildersArgs),
    ) -> Result<Self, CommandError> {
        let source = Source::find(source)?;
        let mut file = source.load()?.spec;
        // Files must be packed before they can be compared with the applied spec.
        packages::upload_binds(&mut file, source.directory())?;
        packages::pack(&mut file, source.directory())?;
        let client = connect::require(cluster)?;
        let runtime = connect::runtime()?;
        if !runtime.block_on(client.call(GetCaller, [], &()))?.namespaces.is_empty() {
            return Err(CommandError::new("--only must read the whole spec, and your token is limited to namespaces")
                .hint("apply your team's own stack: `icefield apply -s TEAM FILE`"));
        }
        let applied = runtime.block_on(client.spec())?;
        let base = applied.as_ref().map(Spec::revision);
        let applied = match applied {
            Some(applied) => applied,
            None if names.iter().all(|name| selected_base(name).is_some()) => untouched_machines(&file),
            None => {
                return Err(
                    CommandError::new("--only needs an applied spec, and the cluster has none").hint("omit --only")
                );
            }
        };
        for name in names {
            check_known(name, &applied, &file)?;
        }
        if names.iter().any(|name| selected_base(name).is_some()) {
            check_others_stay_stopped(&runtime.block_on(client.status(None, connect::NO_WAIT))?.bases, names)?;
        }
        if let Some((name, owner)) = names.iter().find_map(|name| applied.declared_by.get_key_value(name)) {
            return Err(CommandError::new(format!("{name} is in the stack {owner}, and not in the fleet's"))
                .hint(format!("change that stack with `icefield apply -s {owner} FILE`")));
        }
        let applied = applied.into_stack(None);
        let untouched = untouched(&applied, &file, names);
        let mut spec = merged(applied, file, names);
        // The applied spec is already built.
        let bases = names.iter().any(|name| selected_base(name).is_some()) && !connect::is_dev_cluster(&client);
        let scope = Scope { directory: source.directory(), bases };
        build.for_nodes(builders, cluster, (&spec, None))?.build(&mut spec, &scope, &BuildView::new(build.logs))?;
        Ok(Self { spec, base, untouched })
    }

    /// Prints the changes that `--only` skips.
    pub(crate) fn explain(&self) {
        if !self.untouched.is_empty() {
            output::print_to_stderr(&format!(
                "Changed in the file, but skipped by --only: {}\n",
                self.untouched.join(", ")
            ));
        }
    }

    /// Checks that the spec that `self` builds on was still applied when `plan` was made.
    ///
    /// # Errors
    /// Another one was applied, which this one would undo.
    pub(crate) fn check_basis(&self, plan: &PlanReport) -> Result<(), CommandError> {
        if plan.basis.and_then(|basis| basis.spec).is_none_or(|spec| Some(spec) == self.base) {
            return Ok(());
        }
        Err(CommandError::new("another spec was applied in the meantime; nothing was changed")
            .hint("run the command again"))
    }
}

/// Returns the machines of `file`, with no workloads and with their systems as they are.
fn untouched_machines(file: &Spec) -> Spec {
    let bases = file.bases.keys().map(|name| (name.clone(), Base { unmanaged: true, ..Base::default() })).collect();
    Spec {
        bases,
        nodes: file.nodes.clone(),
        pools: file.pools.clone(),
        network: file.network,
        ..Spec::empty(file.cluster.clone())
    }
}

fn check_known(name: &ServiceName, applied: &Spec, file: &Spec) -> Result<(), CommandError> {
    if let Some(base) = selected_base(name) {
        return match file.bases.contains_key(base) {
            true => Ok(()),
            false => Err(CommandError::new(format!("the file has no base {base}"))),
        };
    }
    let known = [applied, file].into_iter().flat_map(|spec| spec.services.keys().chain(spec.jobs.keys()));
    let mut known = known.map(ServiceName::as_str);
    if known.clone().any(|known| known == name.as_str()) {
        return Ok(());
    }
    let error = CommandError::new(format!("neither the file nor the cluster has a service or job {name}"));
    if let Some(base) = file.fleet_node(name.as_str()).and_then(|node| node.machine.base.as_ref()) {
        return Err(error.hint(format!("for the system of that node, write --only base/{base}")));
    }
    let in_namespace =
        known.clone().find(|known| known.rsplit_once('/').is_some_and(|(_, last)| last == name.as_str()));
    Err(match in_namespace.or_else(|| nearest(name.as_str(), &mut known)) {
        Some(near) => error.hint(format!("did you mean {near}?")),
        None => error,
    })
}

/// A failed base stops the others of its apply only until it changes. They would then get the systems that its failure has kept from them.
fn check_others_stay_stopped(bases: &[BaseStatus], names: &[ServiceName]) -> Result<(), CommandError> {
    let (selected, others): (Vec<&BaseStatus>, Vec<&BaseStatus>) =
        bases.iter().partition(|base| names.iter().any(|name| selected_base(name) == Some(base.name.as_str())));
    let has_failed = |base: &BaseStatus| {
        matches!(base.rollout.state, RolloutState::Failed | RolloutState::RollingBack | RolloutState::RolledBack)
    };
    let failed = selected.iter().find(|base| has_failed(base));
    let waiting = others.iter().find(|base| base.rollout.phase == Some(RolloutPhase::Waiting));
    match failed.zip(waiting) {
        Some((BaseStatus { name: failed, .. }, BaseStatus { name: waiting, .. }))
            if !others.iter().any(|base| base.rollout.paused || has_failed(base)) =>
        {
            Err(CommandError::new(format!(
                "base {waiting} waits for the failed base {failed}, and would go on to its system of that apply"
            ))
            .hint(format!("omit --only, or first stop the waiting bases with `icefield rollout pause base/{waiting}`")))
        }
        _ => Ok(()),
    }
}

/// Returns `applied` with `names` as in `file`, or without them if that does not declare them. A base brings its machines along.
fn merged(mut applied: Spec, mut file: Spec, names: &[ServiceName]) -> Spec {
    for name in names {
        if let Some((name, base)) = selected_base(name).and_then(|name| file.bases.remove_entry(name)) {
            let is_own = |machine: &icefield_spec::Machine| machine.base.as_ref() == Some(&name);
            applied.nodes.extend(file.nodes.extract_if(.., |_, node| is_own(&node.machine)));
            applied.pools.extend(file.pools.extract_if(.., |_, pool| is_own(&pool.machine)));
            applied.bases.insert(name, base);
            continue;
        }
        applied.services.remove(name);
        applied.jobs.remove(name);
        applied.services.extend(file.services.remove_entry(name));
        applied.jobs.extend(file.jobs.remove_entry(name));
        // A service can be the first one of its namespace.
        if let Some((namespace, quota)) = name.namespace().and_then(|name| file.namespaces.remove_entry(name)) {
            applied.namespaces.entry(namespace).or_insert(quota);
        }
    }
    applied
}

/// Returns what differs between the specs besides `names`: services and jobs by name, then the rest in one entry.
fn untouched(applied: &Spec, file: &Spec, names: &[ServiceName]) -> Vec<String> {
    let applied = without_builds(merged(
        applied.clone(),
        file.clone(),
        &names.iter().filter(|name| selected_base(name).is_some()).cloned().collect::<Vec<_>>(),
    ));
    let file = without_builds(file.clone().resolve().into_spec().into_stack(None));
    let all = applied.services.keys().chain(applied.jobs.keys()).chain(file.services.keys()).chain(file.jobs.keys());
    let differs = |name: &&ServiceName| {
        applied.services.get(*name) != file.services.get(*name) || applied.jobs.get(*name) != file.jobs.get(*name)
    };
    let others: BTreeSet<&ServiceName> = all.filter(|name| !names.contains(name)).collect();
    let mut left: Vec<String> = others.into_iter().filter(differs).map(ToString::to_string).collect();
    let rest = |mut spec: Spec| {
        spec.services.clear();
        spec.jobs.clear();
        spec
    };
    if rest(applied) != rest(file) {
        left.push("nodes, bases, policies and log sinks".to_owned());
    }
    left
}

/// Returns the spec without the results of builds and the versions of log sinks' secrets, which a file does not have.
fn without_builds(mut spec: Spec) -> Spec {
    for base in spec.bases.values_mut() {
        base.system = None;
        base.drivers.clear();
    }
    spec.log_sinks.values_mut().for_each(|sink| sink.secrets.clear());
    // The default deadline depends on the image.
    for service in spec.services.values_mut().filter(|service| service.unit.run.containers().next().is_some()) {
        service.update.deadline = Default::default();
    }
    let units = spec.services.values_mut().map(|service| &mut service.unit);
    for unit in units.chain(spec.jobs.values_mut().map(|job| &mut job.unit)) {
        if let Some(closures) = unit.run.closures_mut() {
            *closures = Default::default();
        }
        unit.run.for_each_container_mut(|container| container.stored = None);
        icefield_build::remove_image_settings(unit);
    }
    spec
}

#[cfg(test)]
mod tests {
    use icefield_api::RolloutStatus;
    use icefield_lab::status::{HEALTHY, status};

    use super::*;

    fn spec(services: &[(&str, u32)], cpu: &str) -> Spec {
        let service = |(name, replicas): &(&str, u32)| {
            let run = serde_json::json!({"kind": "exec", "command": ["true"]});
            let unit = serde_json::json!({"run": run, "cpu": "1", "memory": "1MiB"});
            ((*name).to_owned(), serde_json::json!({"unit": unit, "replicas": replicas}))
        };
        let services: serde_json::Map<_, _> = services.iter().map(service).collect();
        let node = serde_json::json!({"n1": {"machine": {"cpu": cpu, "memory": "1GiB"}}});
        let spec = serde_json::json!({"schema": 1, "cluster": "c", "nodes": node, "services": services});
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn a_failed_base_is_not_changed_alone_while_others_wait_for_it() {
        let base = |name: &str, state, phase| {
            let rollout = status([HEALTHY, HEALTHY], state).services.remove(0).rollout.unwrap();
            BaseStatus {
                name: name.parse().unwrap(),
                system: format!("/nix/store/{}-system", "a".repeat(32)).parse().unwrap(),
                desired: 1,
                updated: 0,
                unsupported: 0,
                pending: 1,
                held: 0,
                rollout: RolloutStatus { phase, ..rollout },
            }
        };
        let waiting = |name| base(name, RolloutState::Progressing, Some(RolloutPhase::Waiting));
        let mut bases = [base("h1", RolloutState::RolledBack, None), waiting("h2"), waiting("h3")];
        let check = |bases: &[BaseStatus], names: &[&str]| {
            let names: Vec<ServiceName> = names.iter().map(|name| name.parse().unwrap()).collect();
            check_others_stay_stopped(bases, &names).map_err(|error| error.text())
        };
        assert!(check(&bases, &["base/h1"]).unwrap_err().contains("base h2 waits for the failed base h1"));
        assert_eq!(check(&bases, &["base/h2"]), Ok(()));
        assert_eq!(check(&bases, &["base/h1", "base/h2", "base/h3"]), Ok(()));
        bases[1].rollout.paused = true;
        assert_eq!(check(&bases, &["base/h1"]), Ok(()));
    }

    #[test]
    fn only_the_named_services_change() {
        let applied = spec(&[("api", 1), ("db", 1), ("old", 1), ("same", 1)], "4");
        let file = spec(&[("api", 2), ("db", 2), ("new", 1), ("same", 1)], "8");
        let names = ["api", "old"].map(|name| name.parse().unwrap());
        assert_eq!(untouched(&applied, &file, &names), ["db", "new", "nodes, bases, policies and log sinks"]);
        let merged = merged(applied, file, &names);
        assert_eq!(merged, spec(&[("api", 2), ("db", 1), ("same", 1)], "4"));
        let unknown = check_known(&"apj".parse().unwrap(), &merged, &merged).unwrap_err();
        assert!(unknown.text().contains("did you mean api?"), "{}", unknown.text());
    }
}
