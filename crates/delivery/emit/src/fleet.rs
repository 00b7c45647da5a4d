use std::collections::BTreeMap;

use icefield_plan::ReplicaId;
use icefield_plan::{Endpoint, NodeConfig, PlannedReplica, endpoints_in};
use icefield_spec::template::Renderer;
use icefield_spec::{Job, ReplicaIndex, Revision, ServiceName, ServiceRef, Spec, Unit};

use crate::network::with_forwarded_ports;
use crate::{EmitError, File, check};

/// The data about a cluster that all targets need: the spec, and the common parts of its node configs.
pub(crate) struct Fleet<'a> {
    pub(crate) spec: &'a Spec,
    pub(crate) render: Renderer,
    /// All service revisions, by service and revision: those of the spec, and older ones that are still on some node.
    pub(crate) services: BTreeMap<(&'a ServiceName, Revision), ServiceRevision<'a>>,
    /// The current revision of each service.
    current: BTreeMap<&'a ServiceName, Revision>,
    /// The endpoints of each service that is used by another one, by the path of their file in the directory for all of them.
    endpoints: BTreeMap<String, Vec<Endpoint>>,
}

/// A revision of a service.
pub(crate) struct ServiceRevision<'a> {
    pub(crate) service: &'a ServiceName,
    pub(crate) revision: Revision,
    pub(crate) unit: &'a Unit,
    /// The unit to derive variables from: it has the ports of used services as their nodes forward them.
    pub(crate) wired: Unit,
    /// The job spec, if this is a job.
    pub(crate) job: Option<&'a Job>,
    /// The base name of the revision's files: the service's name, and for all but the current revision also the
    /// revision. A name that begins with a namespace has a dot after it, which cannot be part of a name.
    pub(crate) key: String,
    /// The full names of used services, where they differ from the reference in the unit.
    pub(crate) uses: BTreeMap<ServiceRef, ServiceName>,
}

/// The replicas of one service revision on a node.
pub(crate) struct Group<'p, 'a> {
    pub(crate) service: &'p ServiceRevision<'a>,
    pub(crate) replicas: Vec<(ReplicaIndex, &'p PlannedReplica)>,
}

impl<'a> Fleet<'a> {
    pub(crate) fn new(spec: &'a Spec, plans: &'a [NodeConfig], render: Renderer) -> Result<Self, EmitError> {
        let mut services = BTreeMap::new();
        let mut current = BTreeMap::new();
        for (service, declared) in &spec.services {
            let revision = declared.revision();
            let key = service.file_name();
            let unit = &declared.unit;
            current.insert(service, revision);
            let uses = spec.used_services(service, unit);
            let wired = with_forwarded_ports(spec, service, unit);
            let known = ServiceRevision { service, revision, unit, wired, job: None, key, uses };
            services.insert((service, revision), known);
        }
        current.extend(spec.jobs.iter().map(|(name, job)| (name, job.revision())));
        for plan in plans {
            check::address(plan)?;
            for (replica, planned) in &plan.replicas {
                let service = &replica.service;
                let revision = planned.revision;
                if services.contains_key(&(service, revision)) {
                    continue;
                }
                let unit = &plan.units.get(&revision).ok_or_else(|| no_unit(plan, replica))?.unit;
                let job = spec.jobs.get(service);
                let is_current = current.get(service) == Some(&revision);
                let mut key = service.file_name();
                if !is_current {
                    key = format!("{key}.{}", revision.short());
                }
                let uses = spec.used_services(service, unit);
                let wired = with_forwarded_ports(spec, service, unit);
                services
                    .insert((service, revision), ServiceRevision { service, revision, unit, wired, job, key, uses });
            }
        }
        for service in services.values() {
            check::unit(service.service, &service.wired)?;
        }
        let all = endpoints_in(plans);
        let mut endpoints = BTreeMap::new();
        for service in services.values() {
            for used in &service.unit.uses {
                let found = all.get(service.uses.get(used).unwrap_or(used.literal()));
                endpoints.insert(endpoint_file(service.service, used), found.cloned().unwrap_or_default());
            }
        }
        Ok(Self { spec, render, services, current, endpoints })
    }

    /// Returns the replicas of a node, grouped by service and revision. A service's current revision comes first.
    pub(crate) fn groups<'p>(&'p self, plan: &'p NodeConfig) -> Result<Vec<Group<'p, 'a>>, EmitError> {
        let mut groups: Vec<Group<'p, 'a>> = Vec::new();
        for (id, replica) in &plan.replicas {
            let known = self.services.get(&(&id.service, replica.revision)).ok_or_else(|| no_unit(plan, id))?;
            let same = |group: &&mut Group<'_, '_>| std::ptr::eq(group.service, known);
            // A node has few revisions of the same service, and they are the latest groups.
            match groups.iter_mut().rev().take_while(|group| group.service.service == known.service).find(same) {
                Some(group) => group.replicas.push((id.index, replica)),
                None => groups.push(Group { service: known, replicas: vec![(id.index, replica)] }),
            }
        }
        groups.sort_by_key(|group| (group.service.service, !self.is_current(group.service)));
        Ok(groups)
    }

    pub(crate) fn is_current(&self, service: &ServiceRevision<'_>) -> bool {
        self.current.get(service.service) == Some(&service.revision)
    }

    /// Returns a file with endpoints for each service that is used by another one.
    ///
    /// These files are separate from the nodes' files. Otherwise, a thousand nodes that use a service with a thousand
    /// replicas would contain a million endpoints.
    pub(crate) fn endpoint_files(&self) -> impl Iterator<Item = File> {
        self.endpoints.iter().map(|(path, endpoints)| File::new(format!("endpoints/{path}"), json(endpoints)))
    }
}

/// Returns the path of the file with the endpoints of `used`, in the directory for all such files. Each namespace has a directory
/// of its own, because the same name can mean another service there.
pub(crate) fn endpoint_file(user: &ServiceName, used: &ServiceRef) -> String {
    let file = used.file_name();
    user.namespace().map_or_else(|| format!("{file}.json"), |namespace| format!("{namespace}/{file}.json"))
}

/// Formats `value` as readable JSON with a final newline.
pub(crate) fn json<T: serde::Serialize>(value: &T) -> String {
    let mut text = serde_json::to_string_pretty(value).expect("declared types can be written as JSON");
    text.push('\n');
    text
}

fn no_unit(plan: &NodeConfig, replica: &ReplicaId) -> EmitError {
    EmitError::NoUnit { node: plan.node.clone(), replica: replica.clone() }
}
