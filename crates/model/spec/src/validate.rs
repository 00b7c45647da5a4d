//! Validation of a spec by itself. Each file checks one kind of declaration.

mod advice;
mod affinity;
mod autoscale;
mod backups;
mod bases;
mod certificates;
mod conditions;
mod container_options;
mod cycles;
mod declared;
mod dependencies;
mod discovery;
mod files;
mod floating_ip;
mod gateways;
mod health;
mod ingress;
mod jobs;
mod log_sinks;
mod machines;
mod mesh;
mod mounts;
mod names;
mod namespaces;
mod network;
mod nix;
mod package;
mod policy;
mod process;
mod queries;
mod resources;
mod rules;
mod run;
mod sandbox;
mod services;
mod sizes;
mod syntax;
mod telemetry;
mod time;
mod totals;
mod unit;
mod updates;
mod volumes;

pub(crate) use self::syntax::is_label;
use declared::Declared;

use crate::{Problem, Problems, SCHEMA_VERSION, ServiceIndex, ServiceName, Spec, StackName};

impl Spec {
    /// Returns all errors in the spec itself, in the order of its declarations. The fleet's current state does not matter.
    ///
    /// It takes time and memory in proportion to the spec. Of templates it checks only the references, which the template engine
    /// must have set; see [`Self::unchecked_templates`].
    pub fn validate(&self) -> Problems {
        self.validate_only(|_| true)
    }

    /// Validates the spec after a change to one stack (the fleet's if `part` is `None`). Other teams' stacks were valid when applied; their
    /// references may now dangle, which must not block this change.
    pub fn validate_stack_change(&self, part: Option<&StackName>) -> Problems {
        self.validate_only(|name| self.declared_by.get(name).is_none_or(|owner| Some(owner) == part))
    }

    /// Validates the spec as a whole, and those of its services, jobs and log sinks that `is_checked` selects.
    pub fn validate_only(&self, is_checked: impl Fn(&ServiceName) -> bool) -> Problems {
        let mut check = Check {
            spec: self,
            declared: Declared::default(),
            services: ServiceIndex::of(self.services.keys()),
            jobs: ServiceIndex::of(self.jobs.keys()),
            namespace: None,
            problems: Problems::default(),
        };
        check.sizes();
        if check.problems.is_empty() {
            check.declared = Declared::of(self, &check.services);
            check.spec(&is_checked);
        }
        check.problems
    }
}

struct Check<'a> {
    spec: &'a Spec,
    declared: Declared<'a>,
    /// The names of all services and jobs.
    services: ServiceIndex<'a>,
    jobs: ServiceIndex<'a>,
    /// The namespace of the service or job that is being checked. The names in it are looked up from there.
    namespace: Option<&'a str>,
    problems: Problems,
}

impl<'a> Check<'a> {
    /// Reports a problem. The path and the message may quote long declarations, so both are cut to a limit.
    fn report(&mut self, path: impl Into<String>, message: impl Into<String>) -> &mut Problem {
        const MAX_LEN: usize = 1_000;
        let mut path = path.into();
        let mut message = message.into();
        for text in [&mut path, &mut message] {
            if text.len() > MAX_LEN {
                text.truncate(text.floor_char_boundary(MAX_LEN));
                text.push('…');
                text.shrink_to_fit();
            }
        }
        self.problems.add(Problem::new(path, message))
    }

    fn spec(&mut self, is_checked: &dyn Fn(&ServiceName) -> bool) {
        let spec = self.spec;
        if spec.schema != SCHEMA_VERSION {
            self.report(
                "schema",
                format!("unsupported schema {}: this version of icefield reads schema {SCHEMA_VERSION}", spec.schema),
            );
        }
        if spec.lease.is_some_and(|lease| !(Spec::MIN_LEASE..=Spec::MAX_LEASE).contains(&lease)) {
            self.report("cluster.lease", format!("lease must be from {} to {}", Spec::MIN_LEASE, Spec::MAX_LEASE));
        }
        if spec.node_count() > Spec::MAX_NODES {
            let count = spec.node_count();
            self.report("pools", format!("{count} nodes are declared; the limit is {}", Spec::MAX_NODES));
        }
        let count = spec.replica_count();
        let max = spec.max_replicas();
        if count > max {
            self.report("services", format!("{count} replicas are declared; the limit is {max}"));
        }
        spec.bases.iter().for_each(|(name, base)| self.base(name, base));
        self.machines();
        spec.namespaces.iter().for_each(|(name, quota)| self.namespace(name, quota));
        self.domain_grants();
        self.policy(&spec.policy);
        spec.services
            .iter()
            .filter(|(name, _)| is_checked(name))
            .for_each(|(name, service)| self.service(name, service));
        spec.jobs.iter().filter(|(name, _)| is_checked(name)).for_each(|(name, job)| self.job(name, job));
        for (name, _) in spec.jobs.iter().filter(|(_, job)| job.unit.run.is_proxy()) {
            self.report(format!("jobs.{name}.run"), "a proxy cannot be a job");
        }
        self.network();
        self.mesh();
        self.log_sinks(is_checked);
        self.telemetry();
        self.affinity_cycles();
        self.dependency_cycles();
        self.shared_volumes();
        self.shared_local_volumes();
        self.named_volumes();
        self.shared_volume_backups();
        self.cluster_backup();
        self.totals();
    }
}
