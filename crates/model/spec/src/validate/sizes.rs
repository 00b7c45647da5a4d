use std::collections::{BTreeMap, BTreeSet};

use super::Check;
use crate::{Dependency, Machine, Rules, Service, ServiceName, SinkTarget, Spec, Unit};

/// The maximum number of entries in most lists of a declaration. It is far more than users write.
const MAX_ENTRIES: usize = 1_000;

/// The maximum number of entries in lists of services and of label values, which may name a large part of the fleet.
const MAX_NAMES: usize = 10_000;

/// The maximum number of ports of other services that all units together may receive. Each unit has its own copy of them, so a few services
/// with many ports would use up all memory if thousands of services used them.
const MAX_RECEIVED_PORTS: usize = 1_000_000;

impl Check<'_> {
    /// Reports declarations that are so large that checking or placing them would take more time and memory than a server has.
    pub(super) fn sizes(&mut self) {
        let spec = self.spec;
        let named = spec.services.len() + spec.jobs.len() + spec.log_sinks.len();
        let declared = spec.bases.len() + spec.pools.len() + spec.namespaces.len() + named;
        if declared > Spec::MAX_DECLARATIONS {
            let message =
                format!("{declared} objects other than nodes are declared; the limit is {}", Spec::MAX_DECLARATIONS);
            self.report("", message);
        }
        for (name, base) in &spec.bases {
            let lists =
                [("packages", base.packages.len()), ("nixos", base.nixos.len()), ("modules", base.modules.len())];
            self.lists(&format!("bases.{name}"), &lists, MAX_ENTRIES);
        }
        for (path, _, machine) in spec.machines_with_paths() {
            let Machine { labels, taints, resources, .. } = machine;
            let lists = [("labels", labels.len()), ("taints", taints.len()), ("resources", resources.len())];
            self.lists(&path, &lists, MAX_ENTRIES);
        }
        for (name, quota) in &spec.namespaces {
            self.lists(&format!("namespaces.{name}"), &[("resources", quota.resources.len())], MAX_ENTRIES);
        }
        let policy = &spec.policy;
        let lists = [
            ("transient", policy.transient.len()),
            ("balance", policy.balance.len()),
            ("soft_reserve", policy.soft_reserve.len()),
        ];
        self.lists("policy", &lists, MAX_ENTRIES);
        // The list of ports may itself be too long, which is reported where it is declared.
        let fixed = |service: &Service| {
            service.unit.ports.values().take(MAX_ENTRIES).filter(|port| port.number().is_some()).count()
        };
        let fixed_ports = spec.services.iter().map(|(name, service)| (name, fixed(service))).collect();
        let mut received = 0_usize;
        for (name, service) in &spec.services {
            let path = format!("services.{name}");
            self.namespace = name.namespace();
            received = received.saturating_add(self.unit_sizes(&path, &service.unit, &fixed_ports));
            self.rules_sizes(&path, &service.rules, &service.after);
        }
        for (name, job) in &spec.jobs {
            let path = format!("jobs.{name}");
            self.namespace = name.namespace();
            received = received.saturating_add(self.unit_sizes(&path, &job.unit, &fixed_ports));
            self.rules_sizes(&path, &job.rules, &job.after);
        }
        for (name, sink) in &spec.log_sinks {
            let headers =
                sink.to.endpoint().map_or(0, |endpoint| endpoint.headers.len() + endpoint.secret_headers.len());
            let labels = if let SinkTarget::Loki { labels, .. } = &sink.to { labels.len() } else { 0 };
            let lists = [("services", sink.services.len()), ("to.headers", headers), ("to.labels", labels)];
            self.lists(&format!("log_sinks.{name}"), &lists, MAX_ENTRIES);
        }
        if received > MAX_RECEIVED_PORTS {
            let message =
                format!("the services receive {received} port variables in total; the limit is {MAX_RECEIVED_PORTS}");
            self.report("services", message).help = Some("remove services from uses that are not called".into());
        }
    }

    /// Reports the overlong lists of a unit. Returns the number of other services' ports that the unit receives.
    fn unit_sizes(&mut self, path: &str, unit: &Unit, fixed_ports: &BTreeMap<&ServiceName, usize>) -> usize {
        let lists = [
            ("resources", unit.resources.len()),
            ("volumes", unit.volumes.len()),
            ("ports", unit.ports.len()),
            ("env", unit.env.len()),
            ("secret_env", unit.secret_env.len()),
            ("run.env", unit.run.tasks().map(|task| task.env.len() + task.secret_env.len()).sum()),
            ("process.groups", unit.process.groups.len()),
        ];
        self.lists(path, &lists, MAX_ENTRIES);
        let of_tasks: usize = unit.run.tasks().map(|task| task.container.command.len()).sum();
        let words = unit.run.command().len() + of_tasks;
        self.lists(path, &[("run", words), ("uses", unit.uses.len())], MAX_NAMES);
        let uses: BTreeSet<_> = unit.uses.iter().take(MAX_NAMES).collect();
        uses.into_iter().filter_map(|used| fixed_ports.get(self.find(used)?)).sum()
    }

    fn rules_sizes(&mut self, path: &str, rules: &Rules, after: &[Dependency]) {
        let lists = [
            ("require", rules.require.len()),
            ("prefer", rules.prefer.len()),
            ("spread", rules.spread.len()),
            ("affinity", rules.affinity.len()),
            ("anti_affinity", rules.anti_affinity.len()),
            ("talks_to", rules.talks_to.len()),
            ("tolerate", rules.tolerate.len()),
            ("after", after.len()),
        ];
        self.lists(path, &lists, MAX_ENTRIES);
        for (label, condition) in rules.require.iter().take(MAX_ENTRIES) {
            let values = condition.any_of.as_ref().map_or(0, Vec::len).max(condition.none_of.len());
            self.lists(&format!("{path}.require"), &[(label, values)], MAX_NAMES);
        }
    }

    fn lists(&mut self, path: &str, lists: &[(&str, usize)], limit: usize) {
        for (field, length) in lists.iter().filter(|(_, length)| *length > limit) {
            self.report(format!("{path}.{field}"), format!("{length} entries; the limit is {limit}"));
        }
    }
}
