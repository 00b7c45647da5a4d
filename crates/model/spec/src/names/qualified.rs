//! Qualifies the names of services and jobs with their namespaces.

use std::collections::BTreeMap;

use crate::{Job, Name, Service, ServiceName, Spec};

/// The error for two services or jobs that would have the same name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("duplicate service or job name {0}")]
pub struct DuplicateName(pub ServiceName);

impl Spec {
    /// Names each service and job with its namespace. A spec in JSON may give the namespace only in the field `namespace`,
    /// so whoever reads a spec from elsewhere calls this first.
    ///
    /// # Errors
    /// One is declared in both forms. The spec is then unchanged.
    pub fn qualify_names(&mut self) -> Result<(), DuplicateName> {
        let new = |name: &ServiceName, namespace: Option<&Name>| match name.namespace() {
            Some(_) => name.clone(),
            None => name.in_namespace(namespace),
        };
        let services = renamed(&self.services, |name, service: &Service| new(name, service.namespace.as_ref()))?;
        let jobs = renamed(&self.jobs, |name, job: &Job| new(name, job.namespace.as_ref()))?;
        if let Some(services) = services {
            self.services = services;
        }
        if let Some(jobs) = jobs {
            self.jobs = jobs;
        }
        Ok(())
    }
}

/// Returns the map with its new names; `None` if they are the same.
fn renamed<T: Clone>(
    declared: &BTreeMap<ServiceName, T>,
    new: impl Fn(&ServiceName, &T) -> ServiceName,
) -> Result<Option<BTreeMap<ServiceName, T>>, DuplicateName> {
    if declared.iter().all(|(name, declaration)| new(name, declaration) == *name) {
        return Ok(None);
    }
    let mut renamed = BTreeMap::new();
    for (name, declaration) in declared {
        let name = new(name, declaration);
        if renamed.insert(name.clone(), declaration.clone()).is_some() {
            return Err(DuplicateName(name));
        }
    }
    Ok(Some(renamed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bytes, Cpu, Run, Unit};

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    /// Returns a spec with these services, each with its namespace.
    fn spec(services: &[(&str, Option<&str>)]) -> Spec {
        let unit = Unit::new(Run::Exec { command: vec!["serve".into()] }, Cpu::from_millis(1), Bytes::new(1));
        let mut spec = Spec::empty(name("c"));
        for (service, namespace) in services {
            let service: ServiceName = service.parse().unwrap();
            spec.services.insert(service, Service { namespace: namespace.map(name), ..Service::new(1, unit.clone()) });
        }
        spec
    }

    #[test]
    fn names_get_their_namespaces() {
        let mut declared = spec(&[("db", None), ("web", Some("shop"))]);
        declared.qualify_names().unwrap();
        assert_eq!(declared, spec(&[("db", None), ("shop/web", Some("shop"))]));
        let mut twice = spec(&[("shop/web", Some("shop")), ("web", Some("shop"))]);
        assert_eq!(twice.qualify_names(), Err(DuplicateName("shop/web".parse().unwrap())));
    }
}
