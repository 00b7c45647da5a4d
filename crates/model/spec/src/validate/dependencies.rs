use std::collections::BTreeSet;

use super::Check;
use super::cycles::{cycles, format_cycle};
use crate::{Dependency, NotFound, ServiceName, ServiceRef};

impl Check<'_> {
    /// Checks the dependencies in `after` of a service or a job.
    pub(super) fn dependencies(&mut self, path: &str, after: &[Dependency]) {
        let at = format!("{path}.after");
        let spec = self.spec;
        let jobs = &spec.jobs;
        let mut seen = BTreeSet::new();
        for dependency in after {
            let name = dependency.name().as_str();
            if !seen.insert(dependency) {
                self.report(&at, format!("duplicate dependency {name:?}"));
                continue;
            }
            let kind = dependency.kind();
            let written = ServiceRef::from(dependency.name().clone());
            let (own, others) = match dependency {
                Dependency::Service(_) => (&self.services, &self.jobs),
                Dependency::Job(_) => (&self.jobs, &self.services),
            };
            let found = own.find(&written, self.namespace);
            let is_other = others.find(&written, self.namespace).is_ok();
            match (&found, dependency) {
                (Err(NotFound::Unknown), _) if is_other => {
                    let help = match dependency {
                        Dependency::Service(_) => format!("{name:?} is a job: write job({name:?})"),
                        Dependency::Job(_) => format!("{name:?} is a service: write {name:?}"),
                    };
                    self.report(&at, format!("{kind} {name:?} not found")).help = Some(help);
                }
                (Err(error), _) => {
                    let (message, help) = self.not_found(kind, &written, error);
                    self.report(&at, message).help = help;
                }
                (Ok(job), Dependency::Job(_)) if jobs.get(*job).is_some_and(|job| job.schedule.is_some()) => {
                    let message = format!("cannot depend on job {name:?}: scheduled jobs never complete");
                    self.report(&at, message).help = Some("wait for a job that has no schedule".into());
                }
                (Ok(_), _) => {}
            }
        }
    }

    /// Reports dependency cycles among services and jobs.
    pub(super) fn dependency_cycles(&mut self) {
        let spec = self.spec;
        let services = spec.services.keys().map(|name| (false, name));
        let jobs = spec.jobs.keys().map(|name| (true, name));
        let follow = |(is_job, name): (bool, &ServiceName)| {
            let after = if is_job {
                spec.jobs.get(name).map(|job| &job.after)
            } else {
                spec.services.get(name).map(|service| &service.after)
            };
            let known = after.into_iter().flatten().rev().filter_map(|dependency| match dependency {
                Dependency::Service(other) => {
                    Some((false, self.services.find(&other.clone().into(), name.namespace()).ok()?))
                }
                Dependency::Job(other) => Some((true, self.jobs.find(&other.clone().into(), name.namespace()).ok()?)),
            });
            known.collect::<Vec<_>>()
        };
        for cycle in cycles(services.chain(jobs), follow) {
            let Some((is_job, first)) = cycle.first() else { continue };
            let field = if *is_job { "jobs" } else { "services" };
            let second = cycle.get(1).map_or(first, |(_, second)| second);
            let shown = format_cycle(cycle.iter().map(|(_, name)| name.as_str()));
            let message = format!("dependency on {:?} forms a cycle: {shown}", second.as_str());
            self.report(format!("{field}.{first}.after"), message).help = Some("remove one of the dependencies".into());
        }
    }
}
