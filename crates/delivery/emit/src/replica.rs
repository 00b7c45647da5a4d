use std::collections::BTreeMap;

use icefield_plan::{NodeConfig, PlannedReplica};
use icefield_spec::template::{Renderer, TemplateData};
use icefield_spec::{
    FileContent, InvalidReference, Name, ReplicaContext, ReplicaIndex, Revision, ServiceName, ServiceRef, Unit,
    replica_variables,
};

use crate::fleet::ServiceRevision;
use crate::{EmitError, files, network, volumes};

/// The directory on a node with the endpoints of used services.
pub(crate) const ENDPOINTS: &str = "/etc/icefield/endpoints";

/// A replica of a node config, with the paths of its files and volumes.
pub(crate) struct Replica<'a> {
    plan: &'a NodeConfig,
    service: &'a ServiceName,
    revision: Revision,
    unit: &'a Unit,
    index: ReplicaIndex,
    ports: BTreeMap<Name, u16>,
    volumes: BTreeMap<Name, String>,
    files: String,
    credentials: String,
    endpoints: String,
    uses: BTreeMap<ServiceRef, ServiceName>,
}

impl<'a> Replica<'a> {
    pub(crate) fn new(
        plan: &'a NodeConfig,
        service: &'a ServiceRevision<'_>,
        index: ReplicaIndex,
        planned: &'a PlannedReplica,
    ) -> Self {
        let ServiceRevision { service: name, revision, .. } = *service;
        let unit = &service.wired;
        let mut ports = planned.ports.clone();
        ports.extend(network::inner_ports(unit));
        let endpoints = name.namespace().map_or_else(|| ENDPOINTS.to_owned(), |own| format!("{ENDPOINTS}/{own}"));
        Self {
            plan,
            service: name,
            revision,
            unit,
            index,
            ports,
            volumes: unit.volume_paths(&volumes::directory(name, index)),
            files: files::directory(name, index),
            credentials: files::credentials(name, index),
            endpoints,
            uses: service.uses.clone(),
        }
    }

    fn context(&self) -> ReplicaContext<'_> {
        ReplicaContext {
            cluster: &self.plan.cluster,
            service: self.service,
            uses: &self.uses,
            index: self.index,
            lineage: None,
            node: &self.plan.node,
            address: &self.plan.address,
            ip: &self.plan.address,
            revision: &self.revision,
            ports: &self.ports,
            endpoints: &self.endpoints,
            package: None,
            volumes: &self.volumes,
            files: &self.files,
            credentials: Some(&self.credentials),
        }
    }

    /// True if the replica listens on a privileged port (below 1024).
    pub(crate) fn has_privileged_ports(&self) -> bool {
        self.ports.values().any(|port| *port < 1024)
    }

    /// Returns the replica's environment without secrets.
    pub(crate) fn variables(&self) -> Result<BTreeMap<String, String>, EmitError> {
        let wrong = |source: InvalidReference| EmitError::Reference {
            service: self.service.clone(),
            place: "the environment".into(),
            source,
        };
        replica_variables(self.unit, &self.context()).map_err(wrong)
    }

    /// Returns the replica's files by path, without those that are secrets.
    pub(crate) fn files(&self, render: Renderer) -> Result<Vec<(&'a str, String)>, EmitError> {
        let mut written = Vec::new();
        let mut data = None;
        for (path, file) in &self.unit.files {
            let text = match &file.content {
                FileContent::Text { text } => text.clone(),
                FileContent::Secret { .. } => continue,
                FileContent::Template { template, .. } => {
                    let data = match &data {
                        Some(data) => data,
                        None => data.insert(TemplateData::of(self.unit, &self.context(), &self.variables()?)),
                    };
                    render(template, data).map_err(|source| EmitError::Template {
                        service: self.service.clone(),
                        file: path.clone(),
                        source,
                    })?
                }
            };
            written.push((path.as_str(), text));
        }
        Ok(written)
    }
}
