use std::collections::BTreeSet;

use icefield_spec::{
    Allow, Bytes, Cpu, Health, Mesh, Millis, Name, Port, Probe, Run, Service, ServiceName, Unit, Update,
};

use super::objective::find_in_file;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call_site::Location;
use crate::declarations::{Declared, Origin};
use crate::docs::{FunctionDoc, optional, positional, required};
use crate::report::Report;
use crate::session::Session;

pub(crate) static MESH: Function = Function {
    doc: FunctionDoc {
        name: "mesh",
        summary: "Enables the service mesh: mTLS between services, and authorization with allow(). The proxy runs on every node, as a \
         service named mesh.",
        parameters: &[
            optional(
                "mtls",
                "\"permissive\"",
                "\"strict\"",
                "\"strict\" accepts only mesh traffic on service ports; \"permissive\" also accepts plaintext.",
            ),
            optional(
                "rules",
                "\"report\"",
                "\"enforce\"",
                "\"enforce\" denies unauthorized calls; \"report\" only records an event.",
            ),
            optional(
                "namespaces",
                "[\"bank\"]",
                "[]",
                "The namespaces whose services are in the mesh; by default all services.",
            ),
            optional(
                "exclude",
                "[\"db\"]",
                "[]",
                "Services to exclude from the mesh. They can still call meshed services.",
            ),
            optional("locality", "True", "False", "True to co-locate services based on measured traffic."),
            optional("cpu", "1", "\"50m\"", "The CPU time that is reserved on each node."),
            optional(
                "memory",
                "\"512MiB\"",
                "\"256MiB\"",
                "The memory on each node. Each connection needs 64 KiB of it.",
            ),
        ],
        example: "mesh(mtls = \"strict\")",
    },
    call: |call| {
        let mesh = Mesh {
            permissive: call.field_or("mtls", false, |arg| arg.choice(&[("strict", false), ("permissive", true)])),
            report_only: call.field_or("rules", false, |arg| arg.choice(&[("enforce", false), ("report", true)])),
            locality: call.field_or("locality", false, |arg| arg.flag()),
            namespaces: call
                .field_or("namespaces", Vec::new(), |arg| arg.items(|item| item.name()))
                .into_iter()
                .collect(),
            exclude: call
                .field_or("exclude", Vec::new(), |arg| arg.items(|item| item.service_name()))
                .into_iter()
                .collect(),
        };
        let cpu = call.field_or("cpu", Cpu::from_millis(50), |arg| arg.cpu());
        let memory = call.field_or("memory", Bytes::new(256 << 20), |arg| arg.bytes());
        let ports = [(Mesh::NAME, Mesh::PORT), (Mesh::OUTBOUND_PORT_NAME, Mesh::OUTBOUND_PORT)];
        let ports = ports.into_iter().filter_map(|(name, number)| Some((Name::new(name).ok()?, Port::Tcp(number))));
        let name = Name::new(Mesh::NAME).ok();
        let health = name.clone().map(|port| Health::new(Probe::Tcp { port }));
        let unit =
            Unit { ports: ports.collect(), health, drain: Millis::new(0), ..Unit::new(Run::Mesh {}, cpu, memory) };
        let proxy = Service {
            daemon: true,
            // The node's other replicas depend on the proxy.
            priority: *Service::PRIORITY_RANGE.end(),
            update: Update { deadline: Update::default().deadline_for(&unit), ..Update::default() },
            ..Service::new(0, unit)
        };
        let mut declarations = call.session.declarations.borrow_mut();
        if declarations.spec.mesh.replace(Box::new(mesh)).is_some() {
            let report = Report::new(Location::callee(&call.site), "mesh() was already called");
            call.session.report(report.help("merge the calls".to_owned()));
        } else {
            declarations.insert(call, name, Declared::Service(Box::new(proxy)));
        }
        Outcome::Nothing
    },
};

pub(crate) static ALLOW: Function = Function {
    doc: FunctionDoc {
        name: "allow",
        summary: "Authorizes a service, job or gateway to call a service. A service with any rule denies all other calls. Without \
         rules, it accepts calls from its own namespace and from services without a namespace that use it.",
        parameters: &[
            positional(
                "caller",
                "\"front\"",
                "The calling service, job or gateway. Qualify names from other namespaces, like \"bank/web\".",
            ),
            required("to", "\"front\"", "The target service, which must be declared in the same file."),
            optional("port", "\"http\"", "None", "Restricts the rule to this port."),
            optional("methods", "[\"GET\"]", "None", "Restricts the rule to these HTTP methods. Needs the mesh."),
            optional(
                "paths",
                "[\"/v1/*\"]",
                "None",
                "Restricts the rule to these paths. A trailing /* matches a prefix. Needs the mesh.",
            ),
        ],
        example: "mesh()\nservice(\"report\", run = exec([\"report\"]), uses = [\"front\"])\n\
                  allow(\"report\", to = \"front\", methods = [\"GET\"], paths = [\"/v1/*\"])",
    },
    call: |call| {
        let caller = call.field("caller", |arg| arg.service_name());
        let to = call.field("to", |arg| Some((arg.service_name()?, arg.location())));
        let port = call.field("port", |arg| arg.name());
        let [methods, paths] = ["methods", "paths"].map(|name| call.field_or(name, Vec::new(), non_empty_strings));
        let mut declarations = call.session.declarations.borrow_mut();
        if let Some((caller, (service, place))) = caller.zip(to)
            && declarations.count(call)
        {
            let rule = Allow { caller, port, methods, paths };
            declarations.rules.push(UnresolvedRule { service, place, rule, origin: Origin::take(call) });
        }
        Outcome::Nothing
    },
};

/// A rule whose service may not be declared yet.
pub(crate) struct UnresolvedRule {
    service: ServiceName,
    /// The location where its service is named.
    place: Location,
    rule: Allow,
    origin: Origin,
}

/// Attaches each rule to its service, and makes the proxy eligible for every node.
pub(crate) fn complete_mesh(session: &Session<'_>) {
    /// The maximum number of rules with unqualified service names, each of which scans all services.
    const MAX_SEARCHES: usize = 2_000;
    let declarations = &mut *session.declarations.borrow_mut();
    let mut searches = 0;
    for UnresolvedRule { service, place, rule, origin } in std::mem::take(&mut declarations.rules) {
        searches += usize::from(!declarations.spec.services.contains_key(&service));
        if searches > MAX_SEARCHES {
            let report =
                Report::new(place, format!("more than {MAX_SEARCHES} rules name a service without its namespace"));
            return session.report(report.help("write it like \"shop/web\"".to_owned()));
        }
        let Some(full) = find_in_file(session, declarations, &service, &place) else { continue };
        declarations.spec.services.entry(full.clone()).and_modify(|service| service.allow.push(rule));
        declarations.rule_origins.entry(full).or_default().push(origin);
    }
    let spec = &mut declarations.spec;
    let machines = spec.nodes.values().map(|node| &node.machine).chain(spec.pools.values().map(|pool| &pool.machine));
    if let Some(proxy) = spec.services.get_mut(Mesh::NAME).filter(|proxy| matches!(proxy.unit.run, Run::Mesh {})) {
        let taints: BTreeSet<&String> = machines.flat_map(|machine| &machine.taints).collect();
        proxy.rules.tolerate = taints.into_iter().cloned().collect();
    }
}

/// Reads a list of strings. An empty one would look as if it allowed nothing.
fn non_empty_strings(arg: &Arg<'_, '_>) -> Option<Vec<String>> {
    match arg.items(|item| item.text())? {
        texts if texts.is_empty() => {
            arg.reject("the list is empty", "omit the argument to allow all values".to_owned())
        }
        texts => Some(texts),
    }
}
