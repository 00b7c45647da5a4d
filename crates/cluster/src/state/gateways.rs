//! The part of gateways that reaches their nodes without a rollout: routes and secrets.

use icefield_plan::NodePlan;
use icefield_spec::{Name, ServiceName, Spec};

use super::{SecretId, State};

/// The version of the commands in which services can be gateways.
pub const GATEWAYS: u32 = 11;

impl State {
    /// Gives the gateways in `plan` the newest versions of their secrets. They are not in the spec, so a renewed certificate makes no
    /// new version of it.
    pub(super) fn plan_gateways(&self, plan: &mut NodePlan) {
        for (name, planned) in &mut plan.gateways {
            let service = self.spec.as_ref().and_then(|spec| spec.services.get(name));
            let issued = planned.gateway.acme(name).map(|(_, secret)| secret);
            let newest = |secret: Name| {
                let id = SecretId { namespace: service?.namespace.clone(), name: secret };
                let (number, _) = self.secrets.newest(&id)?;
                Some((id.name, number))
            };
            planned.secrets = planned.gateway.secret_names().into_iter().chain(issued).filter_map(newest).collect();
        }
    }

    /// Returns the nodes that run a gateway of the spec in force, or of the spec `before` it.
    pub(super) fn gateway_nodes(&self, before: Option<&Spec>) -> Vec<Name> {
        let gateways = self.spec.as_deref().into_iter().chain(before).flat_map(Spec::gateways);
        let replicas = gateways.flat_map(|(name, _)| self.placed.placement().service(name.as_str()));
        replicas.map(|(_, assignment)| assignment.node.clone()).collect()
    }

    /// Returns the gateways that use a secret.
    pub(super) fn gateways_with(&self, id: &SecretId) -> Vec<ServiceName> {
        let services = self.spec.iter().flat_map(|spec| &spec.services);
        let users = services.filter(|(name, service)| {
            let Some(gateway) = service.gateway.as_ref().filter(|_| service.namespace == id.namespace) else {
                return false;
            };
            gateway.secret_names().contains(&id.name) || gateway.acme(name).is_some_and(|(_, own)| own == id.name)
        });
        users.map(|(name, _)| name.clone()).collect()
    }
}
