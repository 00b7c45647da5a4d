//! Splits a spec into stacks, and merges them. A cluster runs one spec, composed of the fleet's stack and the teams' stacks.
//!
//! The fleet's stack has the machines, namespaces and policies. Each service, job and log sink belongs to one stack: the one in
//! [`Spec::declared_by`], or else the fleet's. Functions identify a stack by `Option<&StackName>`, where `None` is the fleet's.

use std::collections::BTreeSet;

use crate::{Ingress, Name, Quota, Run, ServiceName, Spec, StackName};

impl Spec {
    /// Returns the names of all services, jobs and log sinks.
    pub fn workloads(&self) -> BTreeSet<&ServiceName> {
        self.services.keys().chain(self.jobs.keys()).chain(self.log_sinks.keys()).collect()
    }

    /// Returns the services, jobs and log sinks alone. The proxy of the mesh goes with its settings.
    pub fn into_workloads(mut self) -> Self {
        self.services.retain(|_, service| !matches!(service.unit.run, Run::Mesh {}));
        Self { services: self.services, jobs: self.jobs, log_sinks: self.log_sinks, ..Self::empty(self.cluster) }
    }

    /// Extracts one stack.
    pub fn into_stack(mut self, part: Option<&StackName>) -> Self {
        self.retain_stacks(|owner| owner == part);
        self.declared_by.clear();
        self.namespaces.retain(|_, quota| quota.team.is_none());
        if part.is_some() { self.into_workloads() } else { self }
    }

    /// Replaces one stack with `new`. It takes ownership of names that other stacks declare; see [`Self::declared_elsewhere`].
    pub fn with_stack(mut self, part: Option<&StackName>, mut new: Self) -> Self {
        self.retain_stacks(|owner| owner != part);
        for name in new.workloads() {
            self.services.remove(name);
            self.jobs.remove(name);
            self.log_sinks.remove(name);
            match part {
                Some(part) => self.declared_by.insert(name.clone(), part.clone()),
                None => self.declared_by.remove(name),
            };
        }
        if part.is_none() {
            new.declared_by = std::mem::take(&mut self.declared_by);
            std::mem::swap(&mut self, &mut new);
        } else {
            // These are pinned until the team's next apply, which is this one.
            let services = new.services.values_mut().map(|service| &mut service.unit);
            services.chain(new.jobs.values_mut().map(|job| &mut job.unit)).for_each(|unit| unit.used_ports.clear());
        }
        self.services.append(&mut new.services);
        self.jobs.append(&mut new.jobs);
        self.log_sinks.append(&mut new.log_sinks);
        self.sync_implicit_namespaces();
        self
    }

    /// Returns the names in `new` that another stack already owns, each with its owner.
    pub fn declared_elsewhere<'a>(
        &'a self,
        part: Option<&StackName>,
        new: &Self,
    ) -> Vec<(&'a ServiceName, Option<&'a StackName>)> {
        let declared = new.workloads();
        let taken = self.workloads().into_iter().filter(|name| declared.contains(name));
        taken.map(|name| (name, self.declared_by.get(name))).filter(|(_, owner)| *owner != part).collect()
    }

    /// Returns the team of a branch's environment. Any other namespace, or one that does not exist, is its own team.
    pub fn team_of<'a>(&'a self, namespace: &'a str) -> &'a str {
        self.namespaces.get(namespace).and_then(|quota| quota.team.as_ref()).map_or(namespace, Name::as_str)
    }

    /// True if a team's stack declares the service, or could. The fleet may refer to it, but cannot rely on it.
    pub fn may_be_in_team_stack(&self, service: &ServiceName) -> bool {
        service.namespace().is_some()
            && (self.declared_by.contains_key(service) || !self.services.contains_key(service))
    }

    fn retain_stacks(&mut self, keeps: impl Fn(Option<&StackName>) -> bool) {
        self.ingress = Ingress::default();
        let owners = &self.declared_by;
        self.services.retain(|name, _| keeps(owners.get(name)));
        self.jobs.retain(|name, _| keeps(owners.get(name)));
        self.log_sinks.retain(|name, _| keeps(owners.get(name)));
        self.declared_by.retain(|_, owner| keeps(Some(owner)));
    }

    /// Adds the namespaces that teams use and the fleet does not declare, and removes those that are no longer used.
    fn sync_implicit_namespaces(&mut self) {
        self.namespaces.retain(|_, quota| quota.team.is_none());
        for (name, owner) in &self.declared_by {
            let team = owner.team();
            let implied = || Quota { team: Some(team.clone()), ..Quota::default() };
            let limits = self.namespaces.entry(team.clone()).or_insert_with(implied).clone();
            if let Some(namespace) = name.namespace().and_then(|namespace| Name::new(namespace).ok()) {
                let inherited = Quota { team: Some(team.clone()), domains: BTreeSet::new(), ..limits };
                self.namespaces.entry(namespace).or_insert(inherited);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bytes, Cpu, Service, Unit};

    fn declaring(services: &[&str]) -> Spec {
        let unit = Unit::new(Run::Exec { command: vec!["serve".into()] }, Cpu::from_millis(1), Bytes::new(1));
        let mut spec = Spec::empty(Name::new("c").unwrap());
        for service in services {
            let name: ServiceName = service.parse().unwrap();
            let namespace = name.namespace().map(|namespace| Name::new(namespace).unwrap());
            spec.services.insert(name, Service { namespace, ..Service::new(1, unit.clone()) });
        }
        spec
    }

    fn fleet(replicas: u32, services: &[&str]) -> Spec {
        let shop = Quota { replicas: Some(replicas), ..Quota::default() };
        Spec { namespaces: [(Name::new("shop").unwrap(), shop)].into(), ..declaring(services) }
    }

    #[test]
    fn each_part_comes_out_as_it_went_in_whatever_the_others_do() {
        let [shop, staging, bank] = ["shop", "shop@staging", "bank"].map(|name| name.parse().unwrap());
        let whole = fleet(5, &["dns"])
            .with_stack(Some(&shop), declaring(&["shop/old"]))
            .with_stack(Some(&staging), declaring(&["shop-staging/web"]))
            .with_stack(Some(&bank), declaring(&["bank/vault"]))
            .with_stack(Some(&shop), declaring(&["shop/web"]))
            .with_stack(None, fleet(7, &["shop/db"]));
        assert_eq!(whole.clone().into_stack(None), fleet(7, &["shop/db"]));
        assert_eq!(whole.clone().into_stack(Some(&shop)), declaring(&["shop/web"]));
        assert_eq!(whole.namespaces["shop-staging"].replicas, Some(7), "an environment has its team's limits");
        assert_eq!(whole.namespaces["shop-staging"].team.as_ref(), Some(shop.team()));
        let rest =
            [&shop, &staging, &bank].into_iter().fold(whole, |rest, part| rest.with_stack(Some(part), declaring(&[])));
        assert_eq!(rest, fleet(7, &["shop/db"]));
    }

    #[test]
    fn a_name_belongs_to_one_part() {
        let shop = "shop".parse().unwrap();
        let fleet = fleet(5, &["shop/db"]);
        let new = declaring(&["shop/db", "shop/web"]);
        assert_eq!(fleet.declared_elsewhere(Some(&shop), &new), [(&"shop/db".parse().unwrap(), None)]);
        let whole = fleet.clone().with_stack(Some(&shop), new.clone());
        assert_eq!(whole.declared_elsewhere(Some(&shop), &new), []);
        assert_eq!(whole.declared_elsewhere(None, &fleet), [(&"shop/db".parse().unwrap(), Some(&shop))]);
        assert_eq!(whole.with_stack(None, fleet).into_stack(Some(&shop)), declaring(&["shop/web"]));
    }
}
