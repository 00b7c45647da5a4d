use std::collections::BTreeMap;

use crate::{Job, Name, Problem, Problems, Service, ServiceName, Spec, Unit};

/// A service or a job that belongs to a namespace.
struct Declaration<'a> {
    /// The field of the spec that contains it: `services` or `jobs`.
    field: &'static str,
    name: &'a ServiceName,
    namespace: &'a Name,
    priority: i32,
}

impl Spec {
    /// Returns a problem for each service and job whose priority exceeds the
    /// [`max_priority`](crate::Quota::max_priority) of its namespace.
    ///
    /// `applied` is the spec that this one would replace. Declarations that are unchanged since then, under an unchanged limit, are exempt:
    /// users who deploy other services cannot change them, and nobody gains by them. This check is not part of [`Spec::validate`], because
    /// a file does not tell which spec is applied.
    pub fn excessive_priorities(&self, applied: Option<&Self>) -> Problems {
        let services = self.services.iter().filter_map(|(name, service)| {
            let namespace = service.namespace.as_ref()?;
            Some(Declaration { field: "services", name, namespace, priority: service.priority })
        });
        let jobs = self.jobs.iter().filter_map(|(name, job)| {
            let namespace = job.namespace.as_ref()?;
            Some(Declaration { field: "jobs", name, namespace, priority: job.priority })
        });
        let mut problems = Problems::default();
        for Declaration { field, name, namespace, priority } in services.chain(jobs) {
            // Validation reports unknown namespaces.
            let Some(quota) = self.namespaces.get(namespace) else { continue };
            let max = quota.max_priority;
            if priority <= max || applied.is_some_and(|old| self.is_unchanged_since(old, name, namespace)) {
                continue;
            }
            let message = format!(
                "priority {priority} exceeds the max_priority of namespace {:?}, which is {max}",
                namespace.as_str()
            );
            let help = format!(
                "use priority = {max} or less, or have a cluster-wide deployer raise it: namespace({:?}, max_priority = {priority})",
                namespace.as_str()
            );
            problems.add(Problem::new(format!("{field}.{name}.priority"), message).help(help));
        }
        problems
    }

    /// True if `applied` has the same declaration of `name`, in a namespace with the same highest priority.
    fn is_unchanged_since(&self, applied: &Self, name: &ServiceName, namespace: &Name) -> bool {
        let limit = |spec: &Self| spec.namespaces.get(namespace).map(|quota| quota.max_priority);
        let service = |spec: &Self| {
            spec.services.get(name).map(|service| Service { unit: as_written(&service.unit), ..service.clone() })
        };
        let job = |spec: &Self| spec.jobs.get(name).map(|job| Job { unit: as_written(&job.unit), ..job.clone() });
        limit(self) == limit(applied) && service(self) == service(applied) && job(self) == job(applied)
    }
}

/// Returns the unit without the fields that the cluster fills in.
fn as_written(unit: &Unit) -> Unit {
    Unit { secrets: BTreeMap::new(), used_ports: BTreeMap::new(), ..unit.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bytes, Cpu, Quota, Run};

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    /// Returns a spec with a service and a job of this priority in the namespace "shop".
    fn shop(max_priority: i32, priority: i32) -> Spec {
        let unit = Unit::new(Run::Exec { command: vec!["run".into()] }, Cpu::from_millis(1), Bytes::new(1));
        let mut spec = Spec::empty(name("c"));
        spec.namespaces.insert(name("shop"), Quota { max_priority, ..Quota::default() });
        let namespace = Some(name("shop"));
        let service = Service { namespace: namespace.clone(), priority, ..Service::new(1, unit.clone()) };
        spec.services.insert(name("web").into(), service);
        spec.jobs.insert(name("report").into(), Job { namespace, priority, ..Job::new(unit) });
        spec
    }

    fn paths(spec: &Spec, applied: Option<&Spec>) -> Vec<String> {
        spec.excessive_priorities(applied).iter().map(|problem| problem.path.clone()).collect()
    }

    #[test]
    fn priorities_end_at_that_of_the_namespace() {
        assert!(paths(&shop(0, 0), None).is_empty() && paths(&shop(10, 10), None).is_empty());
        assert_eq!(paths(&shop(-5, 0), None), ["services.web.priority", "jobs.report.priority"]);
        insta::assert_snapshot!(shop(0, 1).excessive_priorities(None)[0], @r#"services.web.priority: priority 1 exceeds the max_priority of namespace "shop", which is 0 (use priority = 0 or less, or have a cluster-wide deployer raise it: namespace("shop", max_priority = 1))"#);
        let mut free = shop(0, 1_000);
        free.services.get_mut("web").unwrap().namespace = None;
        assert_eq!(paths(&free, None), ["jobs.report.priority"], "what is of no namespace has no limit");
    }

    #[test]
    fn an_applied_priority_is_valid_until_it_changes() {
        let old = shop(0, 10);
        let mut next = old.clone();
        next.services.insert(name("api").into(), Service::new(1, old.services["web"].unit.clone()));
        next.services.get_mut("web").unwrap().unit.secrets.insert("key".parse().unwrap(), crate::SecretVersion::new(7));
        assert!(paths(&next, Some(&old)).is_empty(), "others may change, and the cluster may fill in something else");
        next.services.get_mut("web").unwrap().replicas = 2;
        assert_eq!(paths(&next, Some(&old)), ["services.web.priority"]);
        assert_eq!(paths(&shop(0, 10), Some(&shop(10, 10))).len(), 2, "a lower limit holds for what is there");
        assert_eq!(paths(&old, Some(&shop(0, 9))).len(), 2);
    }
}
