use super::Check;
use super::gateways::is_path_pattern;
use crate::{Allow, Mesh, Name, Permission, Port, Run, Service, ServiceName, ServiceRef, nearest};

/// The maximum size of a service's rules as JSON, in bytes. They are copied into the config of every node that runs it.
const MAX_SIZE: usize = 64 << 10;

impl Check<'_> {
    /// Checks the settings of the mesh.
    pub(super) fn mesh(&mut self) {
        let spec = self.spec;
        let Some(mesh) = spec.mesh.as_deref() else { return };
        if !spec.services.get(Mesh::NAME).is_some_and(|proxy| matches!(proxy.unit.run, Run::Mesh {})) {
            self.report("mesh", "the mesh has no proxy");
        }
        // Teams have namespaces that the fleet does not declare, so only a near miss is taken for an error.
        for namespace in mesh.namespaces.iter().filter(|namespace| !spec.namespaces.contains_key(*namespace)) {
            let declared = spec.namespaces.iter().filter(|(_, quota)| quota.team.is_none());
            if let Some(help) = self.typo_hint(namespace.as_str(), declared.map(|(name, _)| name.as_str())) {
                self.report("services.mesh.namespaces", format!("unknown namespace {namespace}")).help = Some(help);
            }
        }
        for name in mesh.exclude.iter().filter(|name| name.namespace().is_none() && !spec.services.contains_key(*name))
        {
            let help = self.typo_hint(name.as_str(), spec.services.keys().map(ServiceName::as_str));
            self.report("services.mesh.exclude", format!("unknown service {name}")).help =
                help.or_else(|| Some("qualify namespaced services, like \"shop/web\"".into()));
        }
    }

    /// Checks a service's mesh settings.
    pub(super) fn mesh_service(&mut self, path: &str, name: &ServiceName, service: &Service) {
        let spec = self.spec;
        if matches!(service.unit.run, Run::Mesh {}) && (spec.mesh.is_none() || name.as_str() != Mesh::NAME) {
            self.report(format!("{path}.run"), "only mesh() declares the proxy of the mesh");
        }
        if spec.mesh_member(name).is_some() {
            for (port, _) in service.unit.ports.iter().filter(|(_, port)| matches!(port, Port::Udp(_))) {
                self.report(format!("{path}.ports.{port}"), "the mesh does not support UDP").help =
                    Some(exclude_hint(name));
            }
        } else if service.gateway.is_some() && !service.allow.is_empty() {
            self.report(format!("{path}.allow.0"), format!("{name} is a gateway, whose ports are public")).help =
                Some("limit the clients of a gateway in its routes".into());
        } else if let Some(at) = service.allow.iter().position(Allow::is_for_http)
            && spec.node_count() > 0
            && !spec.declared_by.contains_key(name)
        {
            // The rules of a team must not keep the fleet from removing the mesh.
            let help = match &spec.mesh {
                None => "declare a mesh(), or remove methods and paths",
                Some(_) if service.unit.ports.is_empty() => "give the service a port, or remove methods and paths",
                Some(_) => "check the namespaces and exclude arguments of mesh(), or remove methods and paths",
            };
            self.report(
                format!("{path}.allow.{at}"),
                format!("{name} is not in the mesh, so methods and paths cannot be enforced"),
            )
            .help = Some(help.into());
        }
        if service.allow.len() > Mesh::MAX_RULES
            || !serde_json::to_vec(&service.allow).is_ok_and(|json| json.len() <= MAX_SIZE)
        {
            self.report(
                format!("{path}.allow.0"),
                format!("{name} has more than {} rules, or 64 KiB", Mesh::MAX_RULES),
            );
            return;
        }
        for (at, rule) in service.allow.iter().enumerate() {
            self.allow(&format!("{path}.allow.{at}"), name, service, rule);
        }
        if spec.mesh.as_ref().is_none_or(|mesh| !mesh.report_only) {
            self.routes_are_allowed(path, name, service);
        }
    }

    fn allow(&mut self, at: &str, name: &ServiceName, service: &Service, rule: &Allow) {
        self.caller(at, name, &self.spec.find_caller(name, &rule.caller));
        let mut ports =
            service.unit.ports.keys().filter(|port| rule.port.as_ref().is_none_or(|named| named == *port)).peekable();
        if rule.is_for_http() && ports.peek().is_some() && !ports.any(Mesh::is_http) {
            self.report(at, "methods and paths are only for ports that speak HTTP").help =
                Some("name the port http, grpc, http-… or grpc-…".into());
        }
        if let Some(port) = rule.port.as_ref().filter(|port| !service.unit.ports.contains_key(*port)) {
            self.report(at, format!("{name} has no port {:?}", port.as_str())).help =
                self.suggestion(port.as_str(), service.unit.ports.keys().map(Name::as_str));
        }
        let is_method =
            |text: &str| (1..=20).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_uppercase());
        if let Some(method) = rule.methods.iter().find(|method| !is_method(method)) {
            self.report(at, format!("{method:?} is not a method like \"GET\""));
        }
        if let Some(path) = rule.paths.iter().find(|path| !is_path_pattern(path)) {
            self.report(at, format!("invalid rule path {path:?}")).help =
                Some("use an exact path like \"/health\", or a prefix like \"/v1/*\"".into());
        }
    }

    /// Checks the caller in a rule of `service`. A caller in another stack may not exist yet, and may be removed or stop calling.
    fn caller(&mut self, at: &str, service: &ServiceName, caller: &ServiceName) {
        let spec = self.spec;
        let is_own = |name: &ServiceName| spec.declared_by.get(name) == spec.declared_by.get(service);
        let unit =
            spec.services.get(caller).map(|own| &own.unit).or_else(|| spec.jobs.get(caller).map(|job| &job.unit));
        if let Some(unit) = unit {
            let names_it = |peer: &ServiceRef| self.services.find(peer, caller.namespace()) == Ok(service);
            let needs_uses = spec.mesh_member(service).is_some() && caller != service && !unit.run.is_proxy();
            if needs_uses && is_own(caller) && !unit.peers().iter().any(names_it) {
                self.report(at, format!("{caller} does not use {service}, so its calls would not reach the mesh"))
                    .help = Some(format!("add uses = [\"{service}\"] to the caller"));
            }
            return;
        }
        let known = || spec.services.keys().chain(spec.jobs.keys());
        let help = match known().find(|known| caller.namespace().is_none() && known.name() == caller.name()) {
            Some(other) => Some(format!("qualify names from other namespaces: \"{other}\"")),
            None => {
                let near = known().filter(|known| {
                    is_own(known) && (caller.namespace().is_none() || known.namespace() == caller.namespace())
                });
                self.typo_hint(caller.as_str(), near.map(ServiceName::as_str))
            }
        };
        let has_teams = spec.declared_by.keys().any(|name| !is_own(name) && name.namespace() == caller.namespace());
        if caller.namespace().is_none() || help.is_some() && !has_teams {
            self.report(at, format!("unknown service or job {caller}")).help = help;
        }
    }

    /// Returns the advice for a name that is nearly one of `candidates`.
    fn typo_hint<'w>(&self, word: &str, candidates: impl Iterator<Item = &'w str>) -> Option<String> {
        let near = (!self.problems.is_full()).then(|| nearest(word, candidates))??;
        Some(format!("did you mean {near:?}?"))
    }

    /// Reports gateway routes that the rules would deny. Services in other stacks are free to deny the gateway.
    fn routes_are_allowed(&mut self, path: &str, name: &ServiceName, service: &Service) {
        let spec = self.spec;
        let mut refused = service.gateway.iter().flat_map(|gateway| gateway.backends()).filter_map(|backend| {
            let found = self.services.find(&backend.service.clone().into(), name.namespace()).ok()?;
            let port = backend.port_name(&spec.services.get(found)?.unit.ports)?;
            let is_own = spec.declared_by.get(found) == spec.declared_by.get(name);
            (is_own && Allow::permission(&spec.rules_of(found), name, found, port) == Permission::Nothing)
                .then_some(found)
        });
        if let Some(found) = refused.next() {
            self.report(format!("{path}.routes"), format!("no rule allows {name} to call {found}")).help =
                Some(format!("add {}", Allow::everything(name.clone()).to_starlark(found)));
        }
    }
}

pub(super) fn exclude_hint(service: &ServiceName) -> String {
    format!("exclude it: mesh(exclude = [\"{service}\"])")
}
