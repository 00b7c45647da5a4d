//! The part of gateways and the mesh that reaches nodes without a rollout: routes, rules and secrets.

use icefield_plan::NodeConfig;
use icefield_spec::{Acme, MeshTarget, Name, Route, SecretName, Service, ServiceName, Spec};

use crate::state::{SecretId, State};

impl State {
    /// Adds the newest secret versions to the gateways of a node config. They are not in the spec, so a certificate renewal creates no new
    /// spec version.
    pub(in crate::state) fn fill_gateway_secrets(&self, config: &mut NodeConfig) {
        for (name, planned) in &mut config.gateways {
            let service = self.spec.as_ref().and_then(|spec| spec.services.get(name));
            let issued = planned.gateway.acme().map(|_| self.secrets.with_prefix(&Acme::secret_prefix(name)));
            let issued = issued.into_iter().flatten().map(|id| id.name.clone());
            let newest = |secret: SecretName| {
                let id = self.gateway_secret_id(service?, &secret);
                let (number, _) = self.secrets.newest(&id)?;
                Some((secret, number))
            };
            planned.secrets = planned.gateway.secret_names().into_iter().chain(issued).filter_map(newest).collect();
        }
    }

    /// Returns the secret that a gateway calls `name`. Only those without a namespace know the aliases for the secrets of routes.
    fn gateway_secret_id(&self, gateway: &Service, name: &SecretName) -> SecretId {
        match self.spec.as_ref().and_then(|spec| spec.ingress.secrets.get(name)) {
            Some(source) if gateway.namespace.is_none() => {
                SecretId { namespace: Some(source.namespace.clone()), name: source.name.clone() }
            }
            _ => SecretId { namespace: gateway.namespace.clone(), name: name.clone() },
        }
    }

    /// Returns the nodes that run a gateway of the applied spec, or of the spec `before` it.
    pub(in crate::state) fn gateway_nodes(&self, before: Option<&Spec>) -> Vec<Name> {
        let gateways = self.spec.as_deref().into_iter().chain(before).flat_map(Spec::gateways);
        let replicas = gateways.flat_map(|(name, _)| self.placed.placement().service(name.as_str()));
        replicas.map(|(_, assignment)| assignment.node.clone()).collect()
    }

    /// Returns the nodes whose part of the mesh may differ from what it was with the spec `before`.
    pub(in crate::state) fn nodes_with_changed_mesh(&self, before: Option<&Spec>) -> Vec<Name> {
        let Some(spec) = self.spec.as_deref() else { return Vec::new() };
        let mut names = spec.services.keys().chain(before.into_iter().flat_map(|before| before.services.keys()));
        let part = |spec: &Spec, name| spec.mesh_member(name).map(|own| (MeshTarget::of(name, own), own.allow.clone()));
        let partners = |spec: &Spec| -> Vec<(ServiceName, ServiceName)> {
            let named = spec.services.iter().map(|(name, service)| (name, service.rules.talks_to.keys()));
            named.flat_map(|(name, others)| others.map(move |other| (name.clone(), other.clone()))).collect()
        };
        let is_same = before.and_then(|before| before.mesh.as_ref()) == spec.mesh.as_ref()
            && (spec.mesh.is_none() || names.all(|name| part(spec, name) == before.and_then(|old| part(old, name))))
            && (spec.mesh.is_none() || before.map(partners) == Some(partners(spec)));
        if is_same { Vec::new() } else { self.nodes.keys().cloned().collect() }
    }

    /// Returns the gateways that use a secret, and the services whose routes do.
    pub(in crate::state) fn gateways_with(&self, id: &SecretId) -> Vec<ServiceName> {
        let services = self.spec.iter().flat_map(|spec| &spec.services);
        let users = services.filter(|(name, service)| {
            let Some(gateway) = service.gateway.as_ref() else {
                let mut secrets = service.routes.iter().flatten().filter_map(Route::secret);
                return service.namespace == id.namespace && secrets.any(|secret| *secret == id.name);
            };
            if service.namespace != id.namespace {
                return false;
            }
            gateway.secret_names().contains(&id.name)
                || gateway.dns_secrets().any(|secret| *secret == id.name)
                || (gateway.acme().is_some() && id.name.as_str().starts_with(&Acme::secret_prefix(name)))
        });
        users.map(|(name, _)| name.clone()).collect()
    }
}
