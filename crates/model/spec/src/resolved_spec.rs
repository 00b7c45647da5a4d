use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use crate::{
    Allow, Dependency, Ingress, NotFound, Objective, Route, Rules, ServiceIndex, ServiceName, ServicePattern,
    ServiceRef, Spec, Unit,
};

/// A spec with cross-references resolved: full service names in rules, routes and dependencies, and the fixed ports of the services that
/// units use.
///
/// These ports are part of a unit's revision. So whatever compares revisions or places replicas needs this type, which only
/// [`Spec::resolve`] returns.
#[derive(Debug, Clone, PartialEq)]
pub struct ResolvedSpec(Spec);

impl Spec {
    /// Completes the units with the fixed ports of the services that they use, and gives the services in rules and
    /// dependencies their full names. Units keep the names that they use, because these are part of their revisions;
    /// see [`Self::used_services`]. It also merges the routes and SLOs of different stacks.
    pub fn resolve(mut self) -> ResolvedSpec {
        self.resolve_ports();
        self.resolve_names();
        self.resolve_callers();
        self.resolve_objectives();
        self.ingress = Ingress::of(&self);
        ResolvedSpec(self)
    }

    fn resolve_objectives(&mut self) {
        for (name, service) in &mut self.services {
            service.objectives.retain(|_, objective| !objective.inherited);
            for (slo, objective) in self.stack_objectives.get(name).into_iter().flatten() {
                service.objectives.entry(slo.clone()).or_insert(Objective { inherited: true, ..*objective });
            }
        }
    }

    fn resolve_callers(&mut self) {
        let ruled = self.services.iter().filter(|(_, service)| !service.allow.is_empty());
        let completed: Vec<_> = ruled.map(|(name, _)| (name.clone(), self.rules_of(name))).collect();
        for (name, allow) in completed {
            self.services.entry(name).and_modify(|service| service.allow = allow);
        }
    }

    /// Returns the rules of a service, with the full names of their callers. Its own routes admit the shared gateway to their ports,
    /// unless a rule names that gateway.
    pub(crate) fn rules_of(&self, name: &ServiceName) -> Vec<Allow> {
        let rules = self.services.get(name).into_iter().flat_map(|service| &service.allow);
        let mut rules: Vec<Allow> =
            rules.map(|rule| Allow { caller: self.find_caller(name, &rule.caller), ..rule.clone() }).collect();
        let Some(service) = self.services.get(name).filter(|service| !rules.is_empty() && service.routes.is_some())
        else {
            return rules;
        };
        let Some(gateway) = self.shared_gateway().filter(|gateway| rules.iter().all(|rule| rule.caller != **gateway))
        else {
            return rules;
        };
        let backends = service.routes.iter().flatten().flat_map(Route::backends);
        let own = backends.filter(|backend| {
            self.find_service(&backend.service.clone().into(), name.namespace()).is_ok_and(|found| found == name)
        });
        let ports: BTreeSet<_> = own.filter_map(|backend| backend.port_name(&service.unit.ports)).collect();
        rules.extend(
            ports.into_iter().map(|port| Allow { port: Some(port.clone()), ..Allow::everything(gateway.clone()) }),
        );
        rules
    }

    fn resolve_names(&mut self) {
        let services: Vec<ServiceName> = self.services.keys().cloned().collect();
        let jobs: Vec<ServiceName> = self.jobs.keys().cloned().collect();
        let services = ServiceIndex::of(&services);
        let jobs = ServiceIndex::of(&jobs);
        let of_services =
            self.services.iter_mut().map(|(name, service)| (name, &mut service.rules, &mut service.after));
        let of_jobs = self.jobs.iter_mut().map(|(name, job)| (name, &mut job.rules, &mut job.after));
        for (user, rules, after) in of_services.chain(of_jobs) {
            let complete = |index: &ServiceIndex<'_>, name: &mut ServiceName| {
                // Validation reports names that resolve to nothing.
                if let Ok(found) = index.find(&name.clone().into(), user.namespace()) {
                    name.clone_from(found);
                }
            };
            let Rules { affinity, anti_affinity, talks_to, .. } = rules;
            for (mut other, traffic) in std::mem::take(talks_to) {
                complete(&services, &mut other);
                // Two names may resolve to one service.
                let known = talks_to.entry(other).or_default();
                *known = traffic.max(*known);
            }
            affinity.iter_mut().chain(anti_affinity).for_each(|other| complete(&services, &mut other.service));
            for dependency in after {
                match dependency {
                    Dependency::Service(name) => complete(&services, name),
                    Dependency::Job(name) => complete(&jobs, name),
                }
            }
        }
        for (user, service) in &mut self.services {
            for backend in service.gateway.iter_mut().flat_map(|gateway| Arc::make_mut(gateway).backends_mut()) {
                if let Ok(found) = services.find(&backend.service.clone().into(), user.namespace()) {
                    backend.service.clone_from(found);
                }
            }
        }
        for (owner, sink) in &mut self.log_sinks {
            for pattern in &mut sink.services {
                let ServicePattern::One(name) = pattern else { continue };
                let written = ServiceRef::from(name.clone());
                let found = services.find(&written, owner.namespace());
                if let Ok(found) = found.or_else(|_| jobs.find(&written, owner.namespace())) {
                    name.clone_from(found);
                }
            }
        }
    }

    /// Finds the service that `written` resolves to in `namespace`, as [`ServiceIndex::find`] does. The namespaces must be declared.
    ///
    /// # Errors
    /// There is none, or several other namespaces have one.
    pub fn find_service(&self, written: &ServiceRef, namespace: Option<&str>) -> Result<&ServiceName, NotFound> {
        let literal = written.literal();
        let of = |namespace: &str| self.services.get_key_value(format!("{namespace}/{literal}").as_str());
        let near = namespace.and_then(of).into_iter().chain(self.services.get_key_value(literal));
        let found = ServiceIndex::of(near.map(|(name, _)| name)).find(written, namespace);
        // Other namespaces matter only if neither of the nearest services exists. There are far fewer namespaces than
        // services.
        found.or_else(|_| {
            let others = self.namespaces.keys().filter_map(|namespace| of(namespace.as_str()));
            ServiceIndex::of(others.map(|(name, _)| name)).find(written, namespace)
        })
    }

    /// Returns the services that `unit` of the service or job `user` calls by another name than their full one.
    pub fn used_services(&self, user: &ServiceName, unit: &Unit) -> BTreeMap<ServiceRef, ServiceName> {
        let mut used = BTreeMap::new();
        for written in unit.peers() {
            if let Ok(service) = self.find_service(&written, user.namespace())
                && service != written.literal()
            {
                used.insert(written, service.clone());
            }
        }
        used
    }
}

impl ResolvedSpec {
    /// Returns the spec to change it. The ports stay in it; [`Spec::resolve`] brings them up to date.
    pub fn into_spec(self) -> Spec {
        self.0
    }
}

impl Deref for ResolvedSpec {
    type Target = Spec;

    fn deref(&self) -> &Spec {
        &self.0
    }
}
