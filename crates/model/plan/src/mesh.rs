use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Allow, MeshTarget, ServiceName, Spec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::NodeConfig;

/// The part of the mesh that concerns one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedMesh {
    /// True if the ports of `members` stay open for connections that do not come through the mesh.
    pub permissive: bool,
    /// True if calls that no rule allows are only reported.
    pub report_only: bool,
    /// The services on this node that are called through the mesh, with their rules.
    pub members: BTreeMap<ServiceName, Vec<Allow>>,
    /// The services and jobs on this node that call one of `targets`.
    pub callers: BTreeSet<ServiceName>,
    /// The meshed services that this node's workloads call, on any node.
    pub targets: BTreeMap<ServiceName, MeshTarget>,
}

impl PlannedMesh {
    /// Returns the mesh for the replicas and gateways of `config`; `None` if `spec` has no mesh.
    pub(crate) fn of(spec: &Spec, config: &NodeConfig) -> Option<Self> {
        let settings = spec.mesh.as_deref()?;
        let (members, callers, targets) = Default::default();
        let mut mesh =
            Self { permissive: settings.permissive, report_only: settings.report_only, members, callers, targets };
        let mut seen = BTreeSet::new();
        for (id, replica) in config.replicas.iter().filter(|(id, replica)| seen.insert((&id.service, replica.revision)))
        {
            mesh.members.extend(spec.mesh_member(&id.service).map(|own| (id.service.clone(), own.allow.clone())));
            let peers = config.unit(id).map(|planned| planned.unit.peers()).unwrap_or_default();
            let used = peers.iter().map(|used| replica.uses.get(used).unwrap_or(used.literal()));
            let routed = config.gateways.get(&id.service).into_iter().flat_map(|planned| planned.gateway.services());
            for name in used.chain(routed) {
                let Some(service) = spec.mesh_member(name) else { continue };
                mesh.callers.insert(id.service.clone());
                let target = mesh.targets.entry(name.clone()).or_insert_with(|| MeshTarget::of(name, service));
                target.prefers_own_node |= settings.locality
                    || service.rules.talks_to.contains_key(&id.service)
                    || spec.services.get(&id.service).is_some_and(|caller| caller.rules.talks_to.contains_key(name));
            }
        }
        Some(mesh)
    }

    /// True if a service on this node calls or is called through the mesh, and so needs a certificate.
    pub fn involves(&self, service: &ServiceName) -> bool {
        self.members.contains_key(service) || self.callers.contains(service)
    }
}
